package raftnode

import (
	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/internal/failpoint"
)

// steps is a store before and after whose writes a test may stop the process.
type steps struct{ store }

func (s steps) StoreLogs(l []*raft.Log) error {
	if err := failpoint.At("write/append"); err != nil {
		return err
	}
	if err := s.store.StoreLogs(l); err != nil {
		return err
	}
	return failpoint.At("write/stored")
}

func (s steps) DeleteRange(lo, hi uint64) error {
	if err := failpoint.At("snapshot/trim"); err != nil {
		return err
	}
	if err := s.store.DeleteRange(lo, hi); err != nil {
		return err
	}
	return failpoint.At("snapshot/trimmed")
}

func (s steps) SetUint64(k []byte, v uint64) error {
	if err := failpoint.At("start/term"); err != nil {
		return err
	}
	return s.store.SetUint64(k, v)
}

func (s steps) Set(k, v []byte) error {
	if err := failpoint.At("start/vote"); err != nil {
		return err
	}
	return s.store.Set(k, v)
}
