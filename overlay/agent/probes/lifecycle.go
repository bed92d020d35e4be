package probes

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
)

const (
	NamespacePollInterval = time.Second // between checks for missing namespaces

	watchRetryDelay = 20 * time.Second      // after failing to watch a process
	minConnPoll     = 10 * time.Millisecond // between checks for open connections
	maxConnPoll     = 100 * time.Millisecond
)

// Process is a process whose exit detaches its workloads.
type Process struct {
	PID     int
	Started uint64 // distinguishes it from a later process with the same PID
}

// Processes watches for processes to exit. Each process is watched only once.
type Processes struct {
	// Ended returns nil once the process has exited, or ctx's error.
	Ended func(ctx context.Context, pid int, started uint64) error
	// OnExit is called for each process that has exited.
	OnExit func(context.Context, Process)
	Log    *slog.Logger

	mu      sync.Mutex
	watched map[Process]bool
	tasks   sync.WaitGroup
}

// Watch watches a process until it exits or ctx is done, retrying after errors.
func (w *Processes) Watch(ctx context.Context, p Process) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.watched[p] {
		return
	}
	if w.watched == nil {
		w.watched = map[Process]bool{}
	}
	w.watched[p] = true

	w.tasks.Go(func() {
		if exited := w.awaitExit(ctx, p); !exited {
			return
		}
		w.mu.Lock()
		delete(w.watched, p)
		w.mu.Unlock()
		w.OnExit(ctx, p)
	})
}

// awaitExit waits for a process to exit. It reports false if ctx is done first.
func (w *Processes) awaitExit(ctx context.Context, p Process) bool {
	for {
		err := w.Ended(ctx, p.PID, p.Started)
		if ctx.Err() != nil {
			return false
		}
		if err == nil {
			return true
		}

		lasting.Error(w.Log, watchRetryDelay, "failed to watch workload's process; retrying", "pid", p.PID, "err", err)
		sleep(ctx, watchRetryDelay)
	}
}

// Wait waits for all watches to finish.
func (w *Processes) Wait() { w.tasks.Wait() }

// Missing returns the endpoints whose namespace was deleted or replaced. inode returns the inode of
// the namespace at a path.
func Missing(
	all map[overlay.EndpointID]datapath.NS, inode func(path string) (uint64, error),
) (gone []overlay.EndpointID) {
	for id, ns := range all {
		current, err := inode(ns.Path)
		replaced := err == nil && current != ns.Inode
		if replaced || overlay.KindOf(err) == overlay.NotFound {
			gone = append(gone, id)
		}
	}
	return gone
}

// Grace is the grace period in which a draining endpoint's connections may close.
type Grace struct {
	End       time.Time
	Shortened <-chan time.Time // delivers a new end, which applies if it is earlier
}

// Await returns when connected reports no connections twice in a row, the namespace is gone, the
// grace period ends or ctx is done. If connected fails otherwise, Await calls onError and waits for
// the full grace period.
func (g Grace) Await(ctx context.Context, connected func() (bool, error), onError func(error)) {
	deadline := time.NewTimer(time.Until(g.End))
	defer deadline.Stop()
	poll := time.NewTimer(0)
	defer poll.Stop()

	interval := minConnPoll
	wasIdle := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-deadline.C:
			return
		case sooner := <-g.Shortened:
			if sooner.Before(g.End) {
				g.End = sooner
				deadline.Reset(time.Until(g.End))
			}
			continue
		case <-poll.C:
		}

		busy, err := connected()
		if overlay.KindOf(err) == overlay.NotFound {
			return
		}
		if err != nil {
			onError(err)
			continue // without another poll
		}
		if !busy && wasIdle {
			return
		}

		wasIdle = !busy
		if busy {
			interval = min(2*interval, maxConnPoll)
		} else {
			interval = minConnPoll
		}
		poll.Reset(interval)
	}
}
