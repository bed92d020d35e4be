package raftnode

import (
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/internal/histogram"
	"github.com/heddle-net/heddle/overlay"
)

const logFile = "raft.db"

// store is where Raft keeps its log, term and vote.
type store interface {
	raft.LogStore
	raft.StableStore
	Close() error
}

func openStore(dir string) (store, error) { return openFile(filepath.Join(dir, logFile)) }

func openFile(path string) (store, error) {
	s, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: disk.Options()})
	if err != nil {
		return nil, disk.Explain(path, err)
	}
	return steps{s}, nil
}

// guard gives writes to a store a deadline. The Raft library waits for its disk for ever while
// its heartbeats go on, so that nobody takes over from a leader whose disk hangs. A write that
// fails is as bad: nothing may be acknowledged after it.
type guard struct {
	store
	limit time.Duration
	mark  *mark // how far the log has come; nil in a test without
	once  sync.Once
	bad   chan struct{} // closed by the first write that failed or took too long
	err   error         // why; read it after bad is closed

	stalled atomic.Int32 // writes that have taken longer than stall
	took    *histogram.Durations
}

// stall is how long a leader's write may take before another manager should lead.
const stall = 750 * time.Millisecond

func newGuard(
	s store, limit time.Duration, m *mark, took *histogram.Durations,
) *guard {
	return &guard{store: s, limit: limit, mark: m, took: took, bad: make(chan struct{})}
}

func (g *guard) Close() error { return errors.Join(g.store.Close(), g.mark.close()) }

func (g *guard) fail(err error) {
	g.once.Do(func() {
		g.err = err
		close(g.bad)
	})
}

// write runs one write. It can't break off a write that hangs; it makes sure that everybody
// knows, and that a write which returns too late is not taken for a success.
func (g *guard) write(what string, f func() error) error {
	late := time.AfterFunc(g.limit, func() {
		g.fail(overlay.Errorf(overlay.Internal,
			"the disk under the raft log did not finish a write (%s) within %v", what, g.limit))
	})
	long := time.AfterFunc(stall, func() { g.stalled.Add(1) })
	begun := time.Now()
	err := f()
	g.took.Add(time.Since(begun))
	if !long.Stop() {
		g.stalled.Add(-1)
	}
	late.Stop()
	select {
	case <-g.bad:
		return g.err
	default:
	}
	if err != nil {
		err = fmt.Errorf("write the raft log (%s): %w", what, err)
		g.fail(err)
		return err
	}
	g.mark.set()
	return nil
}

// hangs says whether a write has been under way for longer than stall.
func (g *guard) hangs() bool { return g.stalled.Load() > 0 }

func (g *guard) StoreLog(l *raft.Log) error {
	l.Extensions = sum(l)
	return g.write("log", func() error { return g.store.StoreLog(l) })
}

func (g *guard) StoreLogs(l []*raft.Log) error {
	for _, one := range l {
		one.Extensions = sum(one)
	}
	return g.write("log", func() error { return g.store.StoreLogs(l) })
}

func (g *guard) DeleteRange(lo, hi uint64) error {
	return g.write("trim", func() error { return g.store.DeleteRange(lo, hi) })
}

// The library panics when it can't store its term or vote, which would end the agent too. Its
// goroutine ends instead, in order, while Run ends with the error.

func (g *guard) Set(k, v []byte) error {
	return orEnd(g.write("vote", func() error { return g.store.Set(k, v) }))
}

func (g *guard) SetUint64(k []byte, v uint64) error {
	return orEnd(g.write("term", func() error { return g.store.SetUint64(k, v) }))
}

func orEnd(err error) error {
	if err != nil {
		runtime.Goexit()
	}
	return nil
}
