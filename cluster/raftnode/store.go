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

	"github.com/heddle-net/heddle/internal/histogram"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk"
)

// Names in a manager's Raft directory.
const (
	logFile     = "raft.db"
	snapshotDir = "snapshots" // chosen by the library
)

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
		return nil, disk.WrapOpenError(path, err)
	}
	return failpointStore{s}, nil
}

// guardedStore puts a deadline on a store's writes. The Raft library waits for its disk
// indefinitely while it keeps sending heartbeats, so nobody would replace a leader whose disk
// hangs. A failed write is also fatal, because nothing may be acknowledged after it.
type guardedStore struct {
	store
	timeout  time.Duration
	rollback *rollbackGuard // nil in some tests
	once     sync.Once
	failed   chan struct{} // closed when a write fails or times out
	err      error         // valid once failed is closed

	stalled   atomic.Int32 // writes in progress for longer than stallThreshold
	latencies *histogram.Durations
}

// stallThreshold is how long a leader's write may take before it yields leadership.
const stallThreshold = 750 * time.Millisecond

func newGuardedStore(
	s store, timeout time.Duration, rollback *rollbackGuard, latencies *histogram.Durations,
) *guardedStore {
	return &guardedStore{
		store:     s,
		timeout:   timeout,
		rollback:  rollback,
		latencies: latencies,
		failed:    make(chan struct{}),
	}
}

func (g *guardedStore) Close() error { return errors.Join(g.store.Close(), g.rollback.close()) }

func (g *guardedStore) fail(err error) {
	g.once.Do(func() {
		g.err = err
		close(g.failed)
	})
}

// write performs one write. It cannot interrupt a hung write, but it signals the failure and never
// reports a late write as successful.
func (g *guardedStore) write(what string, do func() error) error {
	deadline := time.AfterFunc(g.timeout, func() {
		g.fail(overlay.Errorf(overlay.Internal,
			"write to Raft log (%s) did not finish within %v", what, g.timeout))
	})
	stall := time.AfterFunc(stallThreshold, func() { g.stalled.Add(1) })

	begun := time.Now()
	err := do()
	g.latencies.Add(time.Since(begun))

	if !stall.Stop() {
		g.stalled.Add(-1)
	}
	deadline.Stop()

	select {
	case <-g.failed:
		return g.err
	default:
	}
	if err != nil {
		err = fmt.Errorf("failed to write Raft log (%s): %w", what, err)
		g.fail(err)
		return err
	}

	g.rollback.update()
	return nil
}

// isStalled reports whether a write has been in progress for longer than stallThreshold.
func (g *guardedStore) isStalled() bool { return g.stalled.Load() > 0 }

func (g *guardedStore) StoreLog(l *raft.Log) error {
	l.Extensions = checksum(l)
	return g.write("log", func() error { return g.store.StoreLog(l) })
}

func (g *guardedStore) StoreLogs(entries []*raft.Log) error {
	for _, entry := range entries {
		entry.Extensions = checksum(entry)
	}
	return g.write("log", func() error { return g.store.StoreLogs(entries) })
}

func (g *guardedStore) DeleteRange(lo, hi uint64) error {
	return g.write("trim", func() error { return g.store.DeleteRange(lo, hi) })
}

// The library panics if it cannot store its term or vote, which would also stop the agent. These
// methods end the calling goroutine cleanly instead, and Run returns the error. Run's own goroutine
// must therefore never call them.

func (g *guardedStore) Set(k, v []byte) error {
	return exitOnError(g.write("vote", func() error { return g.store.Set(k, v) }))
}

func (g *guardedStore) SetUint64(k []byte, v uint64) error {
	return exitOnError(g.write("term", func() error { return g.store.SetUint64(k, v) }))
}

func exitOnError(err error) error {
	if err != nil {
		runtime.Goexit()
	}
	return nil
}
