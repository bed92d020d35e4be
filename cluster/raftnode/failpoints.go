package raftnode

import (
	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/internal/failpoint"
)

// failpointStore surrounds a store's writes with failpoints.
type failpointStore struct{ store }

func (s failpointStore) StoreLogs(l []*raft.Log) error {
	if err := failpoint.At("write/append"); err != nil {
		return err
	}
	if err := s.store.StoreLogs(l); err != nil {
		return err
	}
	return failpoint.At("write/stored")
}

func (s failpointStore) DeleteRange(lo, hi uint64) error {
	if err := failpoint.At("snapshot/trim"); err != nil {
		return err
	}
	if err := s.store.DeleteRange(lo, hi); err != nil {
		return err
	}
	return failpoint.At("snapshot/trimmed")
}

func (s failpointStore) SetUint64(k []byte, v uint64) error {
	if err := failpoint.At("start/term"); err != nil {
		return err
	}
	return s.store.SetUint64(k, v)
}

func (s failpointStore) Set(k, v []byte) error {
	if err := failpoint.At("start/vote"); err != nil {
		return err
	}
	return s.store.Set(k, v)
}
