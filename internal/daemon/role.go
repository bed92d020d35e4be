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
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/overlay"
)

// role runs what this node's role asks for, on the control port: a manager, or the answers
// of a worker. Roles change while the node runs.
type role struct {
	m *member

	mu      sync.Mutex
	now     overlay.Role     // that runs, or ""
	manager *cluster.Manager // that runs, or nil
	ended   error            // why the manager that should run does not, or nil
	end     func()           // ends what runs, and waits
}

// config is what this node's manager works with.
func (r *role) config() cluster.Config {
	m := r.m
	lock, _ := m.core.disk.get()
	return cluster.Config{
		Lock: lock.Lock,
		Self: m.cred.Identity().Node, Dir: m.core.raftDir(), Credentials: m.cred, Port: m.port,
		Client: m.client, Observer: observer{m}, Holder: holderOf{m.membership.shown, m}, Hello: m.core.hello(),
		Now: time.Now, Log: m.log,
	}
}

// open opens this node's manager. It is raftnode.ErrLost where its log can't be gone on with. That
// of the only manager may be older than it was: what other nodes know helps then.
func (r *role) open() (*cluster.Manager, error) {
	m, c := r.m, r.config()
	manager, err := cluster.Open(c)
	if m.facts() == nil || r.others() {
		return manager, err
	}
	if errors.Is(err, raftnode.ErrOld) {
		m.log.Warn("the only manager goes on with an old log", "err", err)
		if err = raftnode.TakeOld(c.Dir); err == nil {
			manager, err = cluster.Open(c)
		}
	}
	if err == nil && manager.Forgot() {
		err = errors.Join(raftnode.ErrLost, manager.Close())
	}
	if errors.Is(err, raftnode.ErrLost) {
		return nil, fmt.Errorf("%w; this is the cluster's only manager, and nobody else has its log: run `heddle restore FILE` with a backup, or `heddle leave --force` and begin anew", err)
	}
	return manager, err
}

// others says whether the cluster has managers beside this node.
func (r *role) others() bool {
	f := r.m.facts()
	return f != nil && slices.ContainsFunc(f.Managers(), func(n overlay.Node) bool {
		return n.ID != r.m.cred.Identity().Node
	})
}

// follow runs what the node's row says, or returns false when it has to be tried again. A node
// that was removed is a worker.
func (r *role) follow(ctx context.Context) bool {
	row, ok := r.m.self()
	if !ok {
		row.Role = overlay.Worker
	}
	r.mu.Lock()
	same := r.now == row.Role
	manager := r.manager
	r.mu.Unlock()
	if same {
		if manager != nil {
			r.m.watcher.SetLocal(manager)
		}
		return true
	}
	if ok && r.m.cred.Subject().Role != row.Role {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		err := r.m.newCertificate(ctx)
		if got := r.m.cred.Subject().Role; err == nil && got != row.Role {
			err = fmt.Errorf("the managers know it as a %s by now", got)
		}
		if err == nil {
			err = failpoint.At("promote/certificate")
		}
		if err != nil {
			r.m.log.Warn("get a certificate for this node's role; trying again", "role", row.Role,
				"err", err)
			return false
		}
		r.m.core.copyIdentity(r.m.cred.Identity())
	}
	if row.Role == overlay.Worker {
		r.m.watcher.SetLocal(nil)
		if err := raftnode.Anew(r.m.core.raftDir()); err != nil {
			r.m.log.Error("remove the log of a manager that stood still", "err", err)
		}
	}
	r.become(row.Role, nil)
	return true
}

// become ends what runs and starts the role; manager is one that is open already, or nil.
func (r *role) become(to overlay.Role, manager *cluster.Manager) {
	r.stop()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	var failed error
	if to == overlay.Manager && manager == nil {
		manager, failed = r.open()
	}
	r.mu.Lock()
	r.now, r.end = to, func() { cancel(); <-done }
	r.mu.Unlock()
	r.has(manager, failed)
	var l net.Listener
	if manager == nil || manager.Forgot() {
		// Taken at once: nobody who asks this node from here on is turned away.
		l = r.m.port.Listener(pki.ALPNAPI)
	}
	go func() {
		defer close(done)
		r.work(ctx, to, manager, l)
	}()
}

// has notes which manager there is, or why there is none though there should be one.
func (r *role) has(manager *cluster.Manager, failed error) {
	r.mu.Lock()
	known := r.ended != nil && failed != nil && r.ended.Error() == failed.Error()
	r.manager, r.ended = manager, failed
	r.mu.Unlock()
	if failed != nil && !known {
		r.m.log.Error("no manager runs on this node, which should be one; it goes on as a worker, and tries again", "err", failed)
	}
	switch {
	case r.m.watcher == nil:
	case manager != nil:
		r.m.watcher.SetLocal(manager)
	case failed != nil:
		r.m.watcher.SetLocal(nil)
	}
}

// running is the manager that runs, or nil.
func (r *role) running() *cluster.Manager {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.manager
}

// leads says whether the manager on this node leads the others.
func (r *role) leads() bool {
	m := r.running()
	if m == nil {
		return false
	}
	_, self := m.Leader()
	return self
}

// problem is why the manager that should run on this node does not, or nil.
func (r *role) problem() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ended
}

// stop ends what runs, and waits for it.
func (r *role) stop() {
	r.mu.Lock()
	end := r.end
	r.end, r.now, r.manager, r.ended = nil, "", nil, nil
	r.mu.Unlock()
	if end != nil {
		end()
	}
}
