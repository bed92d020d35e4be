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
	all := map[overlay.NodeID]pathTarget{}
	for id, e := range d.nodes {
		if r := e.record; r.Private.IsGlobalUnicast() && r.Private != own.Private && r.Private != own.DataPath() {
			all[id] = pathTarget{r.Gossip, netip.AddrPortFrom(r.Private, r.Gossip.Port())}
		}
	}
	return all
}

// pathFinder keeps the directory's private paths current.
type pathFinder struct {
	nodes *directory
	// meet returns nil if a node proves its identity at an address.
	meet func(context.Context, overlay.NodeID, netip.AddrPort) error
	// switched is called when a private address comes into use.
	switched func(context.Context, overlay.NodeID, netip.AddrPort)
	slots    chan struct{} // limits concurrent probes
}

// run watches each target in a goroutine of its own until ctx is done.
func (f pathFinder) run(ctx context.Context, save func(privatePaths)) {
	type watch struct {
		pathTarget
		stop func() // returns when the goroutine has exited
	}
	watches := map[overlay.NodeID]watch{}
	update := func() {
		targets := f.nodes.pathTargets()
		for id, w := range watches {
			if targets[id] != w.pathTarget {
				w.stop()
				delete(watches, id)
			}
		}
		for id := range f.nodes.PrivatePaths() {
			if _, current := targets[id]; !current {
				f.nodes.setPrivatePath(id, overlay.PrivatePath{})
			}
		}
		for id, t := range targets {
			if _, running := watches[id]; !running {
				var done sync.WaitGroup
				ctx, cancel := context.WithCancel(ctx)
				done.Go(func() { f.watch(ctx, id, t) })
				watches[id] = watch{t, func() { cancel(); done.Wait() }}
			}
		}
	}
	for {
		select {
		case <-f.nodes.targetsChanged:
			update()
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

func (f pathFinder) watch(ctx context.Context, id overlay.NodeID, t pathTarget) {
	for retry := minPathRetry; ; {
		select {
		case f.slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		changed, reachable := f.probe(ctx, id, t)
		<-f.slots
		pause := pathRecheck
		if changed {
			retry = minPathRetry
		}
		if changed || !reachable {
			pause, retry = retry, min(2*retry, maxPathRetry)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
	}
}

// probe tries both addresses of a peer and updates its path.
func (f pathFinder) probe(ctx context.Context, id overlay.NodeID, t pathTarget) (changed, reachable bool) {
	attempt, cancel := context.WithTimeout(ctx, pathProbeTimeout)
	defer cancel()
	before := f.nodes.PrivatePaths()[id]
	if before.Addr != t.private.Addr() {
		before = overlay.PrivatePath{}
	}
	now := before
	set := func(p overlay.PrivatePath) {
		f.nodes.setPrivatePath(id, p)
		if p.InUse && !now.InUse {
			f.switched(ctx, id, t.private)
		}
		now = p
	}
	var public error
	done := make(chan struct{})
	go func() {
		defer close(done)
		public = f.meet(attempt, id, t.public)
	}()
	private := f.meet(attempt, id, t.private)
	if private == nil && !before.Addr.IsValid() {
		select {
		case <-done:
		case <-time.After(publicHeadStart):
			set(overlay.PrivatePath{Addr: t.private.Addr(), InUse: true})
		}
	}
	<-done
	if ctx.Err() == nil {
		set(choosePath(before, t.private.Addr(), private, public))
	}
	return now != before, private == nil || public == nil
}

// choosePath returns a peer's path, given the results of probing its private and its advertised
// address. The advertised one is preferred, because firewalls are configured for it.
func choosePath(before overlay.PrivatePath, addr netip.Addr, private, public error) overlay.PrivatePath {
	_, otherIdentity := errors.AsType[*overlay.Error](private)
	switch {
	case private == nil:
		return overlay.PrivatePath{Addr: addr, InUse: public != nil}
	case public == nil || otherIdentity:
		return overlay.PrivatePath{}
	}
	return before // its workloads keep running while its daemon restarts
}

// meetNode sends this node's record to a node at an address, so that the node probes this one too.
// The error is an *overlay.Error only if a different identity responded.
func (n *Node) meetNode(ctx context.Context, id overlay.NodeID, at netip.AddrPort) error {
	c, err := n.wire.Dial(ctx, hostPort(at), id)
	if err != nil {
		return err
	}
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	if send(c, frame{Kind: kindNodes, From: n.Self, Nodes: []overlay.SignedNode{n.signedSelf()}}) == nil {
		_, _ = receive(c) // the handshake was the proof
	}
	return nil
}

func (d *directory) signedSelf() overlay.SignedNode {
	trust := d.trust()
	d.mu.Lock()
	defer d.mu.Unlock()
	return trust.CurrentNode(d.nodes[d.self].signed, d.self)
}
