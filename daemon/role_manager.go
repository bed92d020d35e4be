//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk"
)

// Backoff limits for restarting a failed manager.
const (
	minRestartDelay = time.Second
	maxRestartDelay = 8 * time.Second
)

// serve runs the manager and restarts it when it fails. While no manager can run, it serves the
// worker API instead. l is the listener for that, or nil if manager can run immediately.
func (r *role) serve(ctx context.Context, to overlay.Role, manager *cluster.Manager, l net.Listener) {
	for pause := minRestartDelay; ; pause = min(2*pause, maxRestartDelay) {
		if l != nil {
			manager = r.serveWorker(ctx, to, manager, l, pause)
		}
		if manager == nil {
			return
		}

		start := time.Now()
		err := manager.Run(ctx)
		if ctx.Err() != nil {
			return
		}

		if time.Since(start) > time.Minute {
			pause = minRestartDelay / 2 // the loop doubles it
		}
		r.setManager(nil, err)
		manager = nil
		l = r.m.port.Listener(pki.ALPNAPI)
	}
}

// serveWorker serves the worker API until ctx is canceled or a manager is ready to run, and returns
// that manager.
func (r *role) serveWorker(
	ctx context.Context, to overlay.Role, manager *cluster.Manager, l net.Listener, pause time.Duration,
) *cluster.Manager {
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	var awaiting sync.WaitGroup
	if to == overlay.Manager {
		awaiting.Go(func() {
			manager = r.awaitManager(ctx, manager, pause)
			if manager != nil {
				stop()
			}
		})
	}

	err := cluster.ServeWorker(ctx, l, r.m.cred, r.m.core.hello(), r.m.nodeService(), r.m.latency(), r.m.log)
	if err != nil && ctx.Err() == nil {
		lasting.Error(r.m.log, lasting.Never, "failed to serve the control port", "err", err)
	}
	awaiting.Wait()
	return manager
}

// awaitManager retries until a manager is ready to run, and returns it. It returns nil if ctx is
// canceled.
func (r *role) awaitManager(ctx context.Context, manager *cluster.Manager, pause time.Duration) *cluster.Manager {
	for ctx.Err() == nil {
		if manager != nil {
			err := manager.Admit(ctx)
			if err == nil {
				return manager
			}
			if ctx.Err() != nil {
				break
			}
			_ = manager.Close() // nothing to lose yet
			r.setManager(nil, err)
		}

		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil
		}

		pause = min(2*pause, maxRestartDelay)
		var err error
		manager, err = r.reopen(ctx)
		if ctx.Err() == nil {
			r.setManager(manager, err)
		}
	}

	if manager != nil {
		_ = manager.Close()
	}
	return nil
}

// reopen is repairAndOpen, but returns when ctx is canceled, even if the disk hangs.
func (r *role) reopen(ctx context.Context) (*cluster.Manager, error) {
	type result struct {
		manager *cluster.Manager
		err     error
	}
	done := make(chan result, 1)
	go func() { // exits when the disk responds
		manager, err := r.repairAndOpen(ctx)
		done <- result{manager: manager, err: err}
	}()

	select {
	case opened := <-done:
		return opened.manager, opened.err
	case <-ctx.Done():
		go func() {
			if opened := <-done; opened.manager != nil {
				_ = opened.manager.Close()
			}
		}()
		return nil, ctx.Err()
	}
}

// repairAndOpen opens a manager that has failed, if the disk is writable. A lost Raft log is
// replaced if there are other managers.
func (r *role) repairAndOpen(ctx context.Context) (*cluster.Manager, error) {
	if err := disk.CheckWritable(r.m.core.cfg.DataDir); err != nil {
		return nil, fmt.Errorf("disk is not writable: %w", err)
	}
	if err := raftnode.Rewrite(r.m.core.raftDir()); err != nil {
		return nil, err
	}

	manager, err := r.open()
	if errors.Is(err, raftnode.ErrLost) && r.hasOtherManagers() {
		return r.resetLog(ctx, err)
	}
	return manager, err
}

// resetLog quarantines a lost Raft log and opens the manager with an empty one. It does so only if
// the other managers have a leader, because until then this log may be the best remaining copy. The
// check is skipped with two managers, since the other cannot lead without this one.
func (r *role) resetLog(ctx context.Context, cause error) (*cluster.Manager, error) {
	m := r.m
	if len(m.client.Managers()) > 2 {
		_, err := m.client.ManagerLostLog(ctx)
		if err != nil && overlay.KindOf(err) != overlay.NotFound {
			return nil, fmt.Errorf("%w; waiting for the other managers, which may have a copy: %w", cause, err)
		}
	}
	if err := failpoint.At("return/demoted"); err != nil {
		return nil, err
	}

	quarantined, err := disk.Quarantine(m.core.raftDir(), time.Now())
	if err == nil {
		err = failpoint.At("return/aside")
	}
	if err != nil {
		return nil, errors.Join(cause, err)
	}

	m.log.Error("Raft log was lost and has been quarantined; replicating it from the other managers",
		"err", cause, "quarantined", quarantined)
	return r.open()
}
