package gossip

import (
	"context"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/route"
)

// pair returns this node and a peer with their route. Until the peer's record arrives, it has the
// addresses from the cluster state.
func (d *directory) pair(id overlay.NodeID) route.Pair {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.pairLocked(id)
}

// pairLocked is pair for callers that hold mu.
func (d *directory) pairLocked(id overlay.NodeID) route.Pair {
	return route.Pair{
		Self:     d.published(d.self),
		Peer:     d.published(id),
		Route:    d.routes[id],
		Hint:     d.hints[id],
		Confined: d.confined,
	}
}

// published returns a node's record, or else its addresses in the cluster state. The caller must hold
// mu.
func (d *directory) published(id overlay.NodeID) overlay.NodeRecord {
	if e, ok := d.nodes[id]; ok {
		return d.withoutConflicts(e.record)
	}
	node := d.trust().Nodes[id]
	return overlay.NodeRecord{Node: id, Control: node.Control, Gossip: node.Gossip}
}

// asUsed returns a record with the addresses at which this node reaches its owner. The caller must
// hold mu.
func (d *directory) asUsed(r overlay.NodeRecord) overlay.NodeRecord {
	r = d.withoutConflicts(r)
	if r.Node == d.self && r.Private.IsValid() { // a manager connects to itself too
		r.Control = netip.AddrPortFrom(r.Private, r.Control.Port())
	}
	if chosen, ok := d.routes[r.Node]; ok {
		return route.Pair{Peer: r, Route: chosen}.Record()
	}
	return r
}

// changeRoute replaces a peer's route with the result of next, which must not call the directory.
func (d *directory) changeRoute(id overlay.NodeID, next func(route.Pair) route.Route) route.Pair {
	d.mu.Lock()
	defer d.mu.Unlock()
	pair := d.pairLocked(id)
	if _, removed := d.removals[id]; !removed {
		pair.Route = next(pair)
		d.setRoute(id, pair.Route)
	}
	return pair
}

// setRoute stores a route. An address belongs to the peer that proved it last, because clouds reuse
// the addresses of deleted instances. The caller must hold mu.
func (d *directory) setRoute(id overlay.NodeID, next route.Route) {
	before := d.routes[id]
	if next == before {
		return
	}

	for other, r := range d.routes {
		isTaken := func(a netip.Addr) bool { return a.IsValid() && (a == next.Addr || a == next.Spare) }
		samePort := d.nodes[other].record.Gossip.Port() == d.nodes[id].record.Gossip.Port()
		if other != id && samePort && (isTaken(r.Addr) || isTaken(r.Spare)) {
			d.setRoute(other, r.AfterMove())
		}
	}

	d.routes[id] = next
	if next == (route.Route{}) {
		delete(d.routes, id)
	}
	if next.Addr != before.Addr || next.ControlPort != before.ControlPort || next.Unreached != before.Unreached {
		d.endConnections(id)
	}
	d.version.Add(1)
	d.revisions.markChanged()
	d.routesChanged.Send()
}

// addressEpoch lasts as long as a peer's address stays the same.
type addressEpoch struct {
	ctx context.Context
	end context.CancelFunc
}

// epochOf returns a context that is canceled when the peer's address changes. Connections to the old
// one would hang until their timeouts.
func (d *directory) epochOf(id overlay.NodeID) context.Context {
	d.mu.Lock()
	defer d.mu.Unlock()
	epoch, ok := d.epochs[id]
	if !ok {
		epoch.ctx, epoch.end = context.WithCancel(context.Background())
		d.epochs[id] = epoch
	}
	return epoch.ctx
}

// endConnections ends a peer's address epoch. The caller must hold mu.
func (d *directory) endConnections(id overlay.NodeID) {
	if epoch, ok := d.epochs[id]; ok {
		epoch.end()
		delete(d.epochs, id)
	}
}

// reviewRoutes follows a change of a node's record. old is zero for its first one. The caller must
// hold mu.
func (d *directory) reviewRoutes(old, next overlay.NodeRecord) {
	id := next.Node
	moved := old.Gossip != next.Gossip || old.Private != next.Private
	sameChoices := old.Host == next.Host && slices.Equal(old.Addrs, next.Addrs) &&
		old.Hello.Level() == next.Hello.Level()
	if !moved && sameChoices {
		return
	}

	if id == d.self {
		for peer := range d.nodes {
			d.review(peer)
		}
		return
	}
	if moved && old.Node != "" {
		d.setRoute(id, d.routes[id].AfterMove())
		d.endConnections(id)
	}
	d.review(id)
}

// review has a route probed unless it can be assumed. The caller must hold mu.
func (d *directory) review(id overlay.NodeID) {
	_, knowsSelf := d.nodes[d.self]
	if !knowsSelf || id == d.self {
		return
	}
	if pair := d.pairLocked(id); pair.Route != (route.Route{}) || pair.NeedsProbe() {
		d.doubt(id, news)
	} else {
		d.doubt(id, newsIfWatched)
	}
}

// SetHint records where the user has said that a node's control port is, as HOST:PORT. The address is
// used if the node proves its identity there, and no better one works.
func (d *directory) SetHint(id overlay.NodeID, hostport string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if id == d.self || d.hints[id] == hostport {
		return
	}
	d.hints[id] = hostport
	d.routesChanged.Send()
	d.review(id)
}

// RestoreRoutes continues with the routes from before a restart.
func (d *directory) RestoreRoutes(saved route.Saved) {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.Copy(d.routes, saved.Routes)
	maps.Copy(d.hints, saved.Hints)

	isGone := func(id overlay.NodeID) bool { return d.trust().Removed[id] }
	maps.DeleteFunc(d.routes, func(id overlay.NodeID, _ route.Route) bool { return isGone(id) })
	maps.DeleteFunc(d.hints, func(id overlay.NodeID, _ string) bool { return isGone(id) })
	for id := range d.trust().Nodes {
		d.review(id)
	}
}

// SavedRoutes returns what RestoreRoutes needs.
func (d *directory) SavedRoutes() route.Saved {
	d.mu.Lock()
	defer d.mu.Unlock()
	return route.Saved{Routes: maps.Clone(d.routes), Hints: maps.Clone(d.hints)}
}

// RoutesChanged signals when SavedRoutes or ChosenRelays change. It supports one receiver.
func (d *directory) RoutesChanged() <-chan struct{} { return d.routesChanged }

// PeerRoutes returns the routes that differ from the assumed ones. Changed signals when they change.
func (d *directory) PeerRoutes() map[overlay.NodeID]route.Use {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.routes) == 0 {
		return nil
	}

	all := make(map[overlay.NodeID]route.Use, len(d.routes))
	for id := range d.routes {
		all[id] = d.pairLocked(id).Use()
	}
	return all
}

// ChosenRelays returns the members to which this node must stay connected for the sake of its routes.
func (d *directory) ChosenRelays() (relays []overlay.NodeID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range d.routes {
		relays = append(relays, r.Relay, r.PeerRelay)
	}

	relays = slices.DeleteFunc(relays, func(id overlay.NodeID) bool {
		_, removed := d.removals[id]
		return id == "" || removed
	})
	slices.Sort(relays)
	return slices.Compact(relays)
}

// forgetRoute drops a node that was removed from the cluster. The caller must hold mu.
func (d *directory) forgetRoute(id overlay.NodeID) {
	delete(d.routes, id)
	delete(d.hints, id)
	d.endConnections(id)
	d.routesChanged.Send()
}
