package raftnode

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// instance is one run of the library. The library cannot change its lease while it runs, so a new
// election timeout needs a new instance. That one keeps the log, the state and the connections.
type instance struct {
	*raft.Raft // nil if it failed to start
	timing     Timing
	created    chan struct{} // closed when Raft has its final value
	stopped    chan struct{} // closed when it begins to stop
	followed   bool          // another manager led when it was retired
	heartbeats heartbeatGate
	background sync.WaitGroup

	// stop begins to stop the instance, and returns a channel that is closed once it no longer uses the
	// log or the state. That takes as long as a disk hangs.
	stop func() <-chan struct{}
}

// start starts an instance. It must be stopped even if start returns an error.
func (n *Node) start(trans transport) (*instance, error) {
	r := &instance{timing: n.timing(), created: make(chan struct{}), stopped: make(chan struct{})}
	ctx, cancel := context.WithCancel(context.Background())
	r.stop = sync.OnceValue(func() <-chan struct{} {
		cancel()
		return r.shutDown()
	})

	c := n.raftConfig(r.timing)
	leadership := make(chan bool, 64) // the library blocks if it is full
	c.NotifyCh = leadership
	c.HeartbeatTimeout += time.Millisecond // so that the reload below shortens it
	c.ElectionTimeout += time.Millisecond
	if n.voteAfter.Load() > 0 {
		c.HeartbeatTimeout, c.ElectionTimeout = never, never
	}
	previous := n.raft.Load()
	if previous != nil {
		c.NoSnapshotRestoreOnStart = n.fsm.resume(n.snaps)
	}
	if err := n.create(r, c, trans); err != nil {
		return r, err
	}

	hasNoLeader := n.isOnlyServer(r) || (previous != nil && !previous.followed)
	if n.voteAfter.Load() == 0 && hasNoLeader {
		// Shortening the heartbeat timeout makes the library check it immediately, so a sole voter or a
		// restarted leader does not wait for a leader that cannot exist.
		if err := r.applyTimeouts(); err != nil {
			return r, fmt.Errorf("failed to set Raft timeouts: %w", err)
		}
	}

	n.raft.Store(r)
	n.leaderChanged.broadcast()
	r.background.Go(func() { n.awaitVote(ctx, r) })
	r.background.Go(func() { n.watchLeadership(ctx, r, leadership) })
	return r, nil
}

// create sets r.Raft. NewRaft writes the term, so it runs on a goroutine of its own, which a hung
// disk may block and guardedStore may end.
func (n *Node) create(r *instance, c *raft.Config, trans transport) error {
	result := make(chan error, 1)
	go func() {
		defer close(r.created)
		cache, err := raft.NewLogCache(cachedLogs, n.store)
		if err == nil {
			r.Raft, err = raft.NewRaft(c, n.fsm, cache, n.store, n.snaps, n.wrapTransport(trans, r))
		}
		result <- err
	}()

	select {
	case err := <-result:
		if err != nil {
			return fmt.Errorf("failed to start Raft: %w", err)
		}
		return nil
	case <-n.store.failed:
		return n.diskFailure()
	}
}

// shutDown implements stop.
func (r *instance) shutDown() <-chan struct{} {
	close(r.stopped)

	done := make(chan struct{})
	go func() {
		defer close(done)
		if <-r.created; r.Raft == nil {
			return
		}
		shutdown := r.Shutdown()
		r.heartbeats.close()
		_ = shutdown.Error()
		r.background.Wait()
	}()
	return done
}

// applyTimeouts makes the library use the instance's timeouts.
func (r *instance) applyTimeouts() error {
	config := r.ReloadableConfig()
	config.HeartbeatTimeout = r.timing.Heartbeat
	config.ElectionTimeout = r.timing.Election
	return r.ReloadConfig(config)
}

// borrowedTransport is an instance's view of a transport that outlives it.
type borrowedTransport struct {
	transport
	heartbeats *heartbeatGate
}

// Close does nothing. The library calls it when it stops.
func (borrowedTransport) Close() error { return nil }

func (t borrowedTransport) SetHeartbeatHandler(handle func(raft.RPC)) {
	t.transport.SetHeartbeatHandler(t.heartbeats.guard(handle))
}

// heartbeatGate ends an instance's handling of heartbeats. They run on the transport's goroutines, for
// which the library does not wait, and can write the term while the next instance already does.
type heartbeatGate struct {
	mu     sync.Mutex
	closed bool
	active sync.WaitGroup
}

// guard returns a handler that calls handle until the gate is closed.
func (g *heartbeatGate) guard(handle func(raft.RPC)) func(raft.RPC) {
	return func(rpc raft.RPC) {
		if !g.enter() {
			rpc.Respond(&raft.AppendEntriesResponse{}, raft.ErrRaftShutdown)
			return
		}
		defer g.active.Done()
		handle(rpc)
	}
}

// enter counts a heartbeat as active, unless the gate is closed.
func (g *heartbeatGate) enter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.closed {
		g.active.Add(1)
	}
	return !g.closed
}

// close waits for the heartbeats that are being handled.
func (g *heartbeatGate) close() {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	g.active.Wait()
}
