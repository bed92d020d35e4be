package gossip

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	maxPathProbes    = 64 // peers probed concurrently
	pathProbeTimeout = 3 * time.Second
	// publicHeadStart is how long a new peer's advertised address may lag behind its private one
	// before the latter is used. A join would otherwise wait for pathProbeTimeout.
	publicHeadStart = 300 * time.Millisecond

	// After a change, and while a peer is unreachable, probes repeat with exponential backoff.
	minPathRetry = time.Second
	maxPathRetry = 30 * time.Second
	pathRecheck  = 5 * time.Minute // otherwise
)

// pathTarget is the gossip port of a peer behind 1:1 NAT, at its two addresses.
type pathTarget struct{ public, private netip.AddrPort }

// pathTargets returns the peers that may share a private network with this node.
func (d *directory) pathTargets() map[overlay.NodeID]pathTarget {
	d.mu.Lock()
	defer d.mu.Unlock()
	own := d.nodes[d.self].record
	if !own.Private.IsValid() && overlay.IsPublic(own.DataPath()) {
		return nil
	}

	targets := map[overlay.NodeID]pathTarget{}
	for id, e := range d.nodes {
		r := e.record
		isOwnAddr := r.Private == own.Private || r.Private == own.DataPath()
		if r.Private.IsGlobalUnicast() && !isOwnAddr {
			targets[id] = pathTarget{public: r.Gossip, private: netip.AddrPortFrom(r.Private, r.Gossip.Port())}
		}
	}
	return targets
}

// pathFinder keeps the directory's private paths current.
type pathFinder struct {
	nodes *directory
	// authenticate returns nil if a node proves its identity at an address.
	authenticate func(context.Context, overlay.NodeID, netip.AddrPort) error
	// onSwitched is called when a private address comes into use.
	onSwitched func(context.Context, overlay.NodeID, netip.AddrPort)
	slots      chan struct{} // limits concurrent probes
}

// pathWatch is a goroutine that keeps probing one target.
type pathWatch struct {
	target pathTarget
	stop   func() // returns when the goroutine has exited
}

// run watches each target in a goroutine of its own until ctx is done.
func (f pathFinder) run(ctx context.Context, save func(privatePaths)) {
	watches := map[overlay.NodeID]pathWatch{}
	for {
		select {
		case <-f.nodes.targetsChanged:
			f.updateWatches(ctx, watches)
		case <-f.nodes.pathsChanged:
			save(f.nodes.PrivatePaths())
		case <-ctx.Done():
			for _, w := range watches {
				w.stop()
			}
			if len(f.nodes.pathsChanged) > 0 {
				save(f.nodes.PrivatePaths())
			}
			return
		}
	}
}

// updateWatches makes the watches and the private paths match the current targets.
func (f pathFinder) updateWatches(ctx context.Context, watches map[overlay.NodeID]pathWatch) {
	targets := f.nodes.pathTargets()
	for id, w := range watches {
		if targets[id] != w.target {
			w.stop()
			delete(watches, id)
		}
	}

	for id := range f.nodes.PrivatePaths() {
		if _, current := targets[id]; !current {
			f.nodes.setPrivatePath(id, overlay.PrivatePath{})
		}
	}

	for id, target := range targets {
		if _, running := watches[id]; !running {
			watches[id] = f.startWatch(ctx, id, target)
		}
	}
}

func (f pathFinder) startWatch(ctx context.Context, id overlay.NodeID, target pathTarget) pathWatch {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { f.watch(ctx, id, target) })

	stop := func() {
		cancel()
		running.Wait()
	}
	return pathWatch{target: target, stop: stop}
}

// watch probes a peer repeatedly until ctx is done.
func (f pathFinder) watch(ctx context.Context, id overlay.NodeID, target pathTarget) {
	retry := minPathRetry
	for {
		select {
		case f.slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		changed, reachable := f.probe(ctx, id, target)
		<-f.slots

		pause := pathRecheck
		if changed {
			retry = minPathRetry
		}
		if changed || !reachable {
			pause = retry
			retry = min(2*retry, maxPathRetry)
		}

		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
	}
}

// probe tries both addresses of a peer and updates its path.
func (f pathFinder) probe(
	ctx context.Context, id overlay.NodeID, target pathTarget,
) (changed, reachable bool) {
	attempt, cancel := context.WithTimeout(ctx, pathProbeTimeout)
	defer cancel()

	privateAddr := target.private.Addr()
	before := f.nodes.PrivatePaths()[id]
	if before.Addr != privateAddr {
		before = overlay.PrivatePath{}
	}
	current := before
	setPath := func(next overlay.PrivatePath) {
		f.nodes.setPrivatePath(id, next)
		if next.InUse && !current.InUse {
			f.onSwitched(ctx, id, target.private)
		}
		current = next
	}

	var publicErr error
	publicDone := make(chan struct{})
	go func() {
		defer close(publicDone)
		publicErr = f.authenticate(attempt, id, target.public)
	}()
	privateErr := f.authenticate(attempt, id, target.private)

	// A peer without a path need not wait for the other probe to time out.
	if privateErr == nil && !before.Addr.IsValid() {
		select {
		case <-publicDone:
		case <-time.After(publicHeadStart):
			setPath(overlay.PrivatePath{Addr: privateAddr, InUse: true})
		}
	}

	<-publicDone
	if ctx.Err() == nil {
		setPath(choosePath(before, privateAddr, privateErr, publicErr))
	}
	return current != before, privateErr == nil || publicErr == nil
}

// choosePath returns a peer's path, given the results of probing its private and its advertised
// address. The advertised one is preferred, because firewalls are configured for it.
func choosePath(
	before overlay.PrivatePath, privateAddr netip.Addr, privateErr, publicErr error,
) overlay.PrivatePath {
	publicReachable := publicErr == nil
	if privateErr == nil {
		return overlay.PrivatePath{Addr: privateAddr, InUse: !publicReachable}
	}

	_, otherNodeResponded := errors.AsType[*overlay.Error](privateErr)
	if publicReachable || otherNodeResponded {
		return overlay.PrivatePath{}
	}
	// Neither address responds. The peer's workloads keep running while its daemon restarts.
	return before
}

// authenticateAt returns nil if a node proves its identity at an address. It also sends this node's
// record, so that the node probes this one too. The error is an *overlay.Error only if a different
// identity responded.
func (n *Node) authenticateAt(ctx context.Context, id overlay.NodeID, at netip.AddrPort) error {
	conn, err := n.wire.Dial(ctx, hostPort(at), id)
	if err != nil {
		return err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()

	announcement := frame{Kind: kindNodes, From: n.Self, Nodes: []overlay.SignedNode{n.signedSelf()}}
	_, _ = sendAndReceive(conn, announcement) // the handshake was the proof
	return nil
}

// signedSelf returns this node's record in signed form.
func (d *directory) signedSelf() overlay.SignedNode {
	trust := d.trust()
	d.mu.Lock()
	defer d.mu.Unlock()
	return trust.CurrentNode(d.nodes[d.self].signed, d.self)
}
