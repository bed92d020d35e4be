package raftnode

import (
	"io"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/overlay/disk/autolock"
)

// The library closes a sink twice. A second write fails once it exceeds the file's buffer.
func TestEncryptingSinkCanBeClosedTwice(t *testing.T) {
	files, err := raft.NewFileSnapshotStore(t.TempDir(), 1, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	file, err := files.Create(raft.SnapshotVersionMax, 1, 1, raft.Configuration{}, 1, nil)
	if err != nil {
		t.Fatal(err)
	}

	sink := &encryptingSink{SnapshotSink: file, lock: autolock.New()}
	if _, err := sink.Write(make([]byte, 64<<10)); err != nil {
		t.Fatal(err)
	}
	for _, which := range []string{"first", "second"} {
		if err := sink.Close(); err != nil {
			t.Errorf("the %s Close: %v", which, err)
		}
	}
}
