//go:build linux

package raftnode

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/overlay/disk/disktest"
)

func TestLogEntryIsSynced(t *testing.T) {
	disktest.Unsynced(t, func(dir string, fail func()) error {
		s, err := openStore(dir)
		if err != nil {
			t.Fatal(err)
		}
		// Grow the file first, because growing it causes a sync of its own.
		large := []*raft.Log{{Index: 1, Term: 1, Data: make([]byte, 1<<20)}}
		if err := errors.Join(s.StoreLogs(large), s.DeleteRange(1, 1)); err != nil {
			t.Fatal(err)
		}
		fail()
		return s.StoreLogs([]*raft.Log{{Index: 2, Term: 1}})
	})
}
