//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/daemon/hookdir"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
)

// role serves the control port as a manager or a worker, and switches when the node's role changes.
type role struct {
	m *member

	mu      sync.Mutex
	current overlay.Role     // the running role, or ""
	manager *cluster.Manager // the running manager, or nil
	err     error            // why the manager is not running, or nil
	end     func()           // stops the role and waits for it
}

// config returns the configuration for this node's manager.
func (r *role) config() cluster.Config {
	m := r.m
	lock, _ := m.core.diskLock.get()
	return cluster.Config{
		Lock:        lock.Lock,
		Self:        m.nodeID(),
		Dir:         m.core.raftDir(),
		Credentials: m.cred,
		Port:        m.port,
		Client:      m.client,
		Observer:    observer{m},
		LocalNode:   m.nodeService(),
		Hello:       m.core.hello(),
		Host:        m.addrs.Host,
		Dial:        m.paths.Dial,
		DialRaft:    m.paths.DialDirect,
		Latency:     m.latency(),
		Now:         time.Now,
		Log:         m.log,

		HookFiles:        hookdir.Default,
		HookFilesChanged: m.record.hooksChanged.Send,
	}
}

// open opens this node's manager. The error is raftnode.ErrLost if its Raft log is unusable. A
// cluster's only manager accepts an outdated log, because it can recover newer state from the other
// nodes.
func (r *role) open() (*cluster.Manager, error) {
	m, cfg := r.m, r.config()
	manager, err := cluster.Open(cfg)
	if m.state() == nil || r.hasOtherManagers() {
		return manager, err
	}

	if errors.Is(err, raftnode.ErrRolledBack) {
		m.log.Warn("Raft log is outdated; using it because this is the only manager", "err", err)
		if err = raftnode.AcceptRollback(cfg.Dir); err == nil {
			manager, err = cluster.Open(cfg)
		}
	}

	if err == nil && manager.HasNoLog() {
		err = errors.Join(raftnode.ErrLost, manager.Close())
	}
	if errors.Is(err, raftnode.ErrLost) {
		return nil, fmt.Errorf(
			"%w; this is the only manager, so there is no other copy of the Raft log; run `heddle restore FILE` with a backup, or `heddle leave --force` and create a new cluster",
			err)
	}
	return manager, err
}

// hasOtherManagers reports whether the cluster has managers besides this node.
func (r *role) hasOtherManagers() bool {
	state := r.m.state()
	return state != nil && slices.ContainsFunc(state.Managers(), func(n overlay.Node) bool {
		return n.ID != r.m.nodeID()
	})
}

// sync switches to the role in the cluster state. It returns false if it must be retried. A removed
// node runs as a worker.
func (r *role) sync(ctx context.Context) bool {
	row, isMember := r.m.self()
	if !isMember {
		row.Role = overlay.Worker
	}

	r.mu.Lock()
	isUnchanged := r.current == row.Role
	manager := r.manager
	r.mu.Unlock()
	if isUnchanged {
		if manager != nil {
			r.m.watcher.Load().SetLocal(manager)
		}
		return true
	}

	if isMember && r.m.cred.Subject().Role != row.Role {
		if err := r.renewCertificateFor(ctx, row.Role); err != nil {
			lasting.Warn(r.m.log, roleRetryInterval, "failed to get a certificate for the new role; retrying", "role", row.Role, "err", err)
			return false
		}
		r.m.core.copyIdentity(r.m.cred.Identity())
	}

	if row.Role == overlay.Worker {
		r.m.watcher.Load().SetLocal(nil)
		if err := raftnode.ResetHalted(r.m.core.raftDir()); err != nil {
			r.m.log.Error("failed to remove the Raft log of a halted manager", "err", err)
		}
	}
	r.become(row.Role, nil)
	return true
}

// renewCertificateFor replaces the node's certificate with one for a new role.
func (r *role) renewCertificateFor(ctx context.Context, to overlay.Role) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()

	if err := r.m.newCertificate(ctx); err != nil {
		return err
	}
	if got := r.m.cred.Subject().Role; got != to {
		return fmt.Errorf("the node's role has since changed to %s", got)
	}
	return failpoint.At("promote/certificate")
}

// become stops the current role and starts a new one. manager is an already open manager, or nil.
func (r *role) become(to overlay.Role, manager *cluster.Manager) {
	r.stop()

	var openErr error
	if to == overlay.Manager && manager == nil {
		manager, openErr = r.open()
	}

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	r.mu.Lock()
	r.current = to
	r.end = func() {
		cancel()
		<-done
	}
	r.mu.Unlock()
	r.setManager(manager, openErr)

	var l net.Listener
	if manager == nil || manager.HasNoLog() {
		// Listen before returning, so that no request is refused from now on.
		l = r.m.port.Listener(pki.ALPNAPI)
	}
	go func() {
		defer close(done)
		r.serve(ctx, to, manager, l)
	}()
}

// setManager records the running manager, or the error that prevents it from running.
func (r *role) setManager(manager *cluster.Manager, err error) {
	r.mu.Lock()
	isRepeated := r.err != nil && err != nil && r.err.Error() == err.Error()
	r.manager, r.err = manager, err
	r.mu.Unlock()

	if err != nil && !isRepeated {
		r.m.log.Error("manager failed; running as a worker and retrying", "err", err)
	}

	watcher := r.m.watcher.Load()
	if watcher == nil {
		return
	}
	if manager != nil {
		watcher.SetLocal(manager)
	} else if err != nil {
		watcher.SetLocal(nil)
	}
}

// running returns the running manager, or nil.
func (r *role) running() *cluster.Manager {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.manager
}

// isLeader reports whether this node is the Raft leader.
func (r *role) isLeader() bool {
	manager := r.running()
	if manager == nil {
		return false
	}
	_, isSelf := manager.Leader()
	return isSelf
}

// problem returns the error that prevents this node's manager from running, or nil.
func (r *role) problem() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// stop stops the current role and waits for it.
func (r *role) stop() {
	r.mu.Lock()
	end := r.end
	r.end = nil
	r.current = ""
	r.manager, r.err = nil, nil
	r.mu.Unlock()

	if end != nil {
		end()
	}
}
