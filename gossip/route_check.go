package gossip

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/route"
)

const (
	// noPathTime is how long a member must fail every probe before it is suspended.
	noPathTime = 6 * time.Second
	// relayGrace is how long both nodes get to connect to a relay before another one is tried.
	relayGrace = 8 * time.Second
)

// checkResult says when a route needs its next check.
type checkResult int

const (
	assumed    checkResult = iota // none: the assumed route is as good as any
	settled                       // rarely: the route works, and is the best that can be expected
	detoured                      // soon: the route works, but the direct path may return
	unanswered                    // soon: the peer responds nowhere
	confirmNow                    // at once: the route is about to get worse
)

// routeCheck probes the route to one peer, and remembers what earlier checks have found.
type routeCheck struct {
	node  *Node
	peer  overlay.NodeID
	woken wake.Signal // signals a new doubt

	names        route.Resolved
	best         route.Result // of the last address probes
	probed       bool         // best is valid
	probedRecord bool         // those probes included the addresses in the peer's record
	confirming   bool         // the last check found a detour to a peer that fails the direct probes
	silentSince  time.Time    // since when no host has responded; zero if one has

	relayChosen time.Time
	badRelays   []overlay.NodeID // they pass gossip packets, but did not work as relays
}

// run checks the route and changes it if another one works.
func (c *routeCheck) run(ctx context.Context, why doubts) checkResult {
	n, begun := c.node, time.Now()
	wasConfirming, silentSince := c.confirming, c.silentSince
	c.confirming, c.silentSince = false, time.Time{}

	pair := n.pair(c.peer)
	if !pair.Peer.Gossip.IsValid() || n.isRemovedAnywhere(c.peer) {
		return assumed
	}
	if n.isSimplyDown(pair) {
		return assumed
	}
	if pair.IsPlain() && why&noConnection == 0 && !wasConfirming && n.repliesDirectly(ctx, pair) {
		return assumed
	}

	// A route that was saved before a restart has been proven already, and still works if the peer replies.
	if !c.probed && why == news && pair.IsOnlyAddresses() && n.repliesDirectly(ctx, pair) {
		c.best, c.probed, c.probedRecord = route.Proven, true, true
		return settled
	}

	pair = c.probeAddresses(ctx)
	reached := c.best >= route.ProvenControl
	if ctx.Err() != nil {
		return unanswered
	}
	if _, hasRecord := n.Record(c.peer); !hasRecord && !reached && n.IsMember(c.peer) {
		n.fetchNodeRecords(ctx, c.peer) // the record may have other addresses
		return unanswered
	}

	if !pair.Negotiates() {
		if reached || pair.Peer.NATed() {
			return c.settle(pair)
		}
		return c.giveUp(ctx, pair, firstTime(silentSince, begun))
	}
	if reached && n.repliesDirectly(ctx, pair) {
		c.badRelays = nil
		return c.settle(c.change(route.Pair.AsDirect))
	}
	if c.best == route.Busy && pair.IsDirect() { // an overloaded peer would be no faster by a detour
		return unanswered
	}

	relay, found := c.findDetour(ctx, pair, reached)
	if !found {
		return c.giveUp(ctx, pair, firstTime(silentSince, begun))
	}

	// The peer may have started between the direct probes and the search, so repeat both.
	getsWorse := pair.IsDirect() || pair.HasAddress() && !reached
	if getsWorse && !wasConfirming {
		c.confirming = true
		return confirmNow
	}
	return c.useDetour(ctx, pair, relay, reached)
}

// isSimplyDown reports whether no member reaches a peer that has only one route. That is for liveness
// to handle.
func (m *membership) isSimplyDown(pair route.Pair) bool {
	return pair.IsPlain() && !pair.HasAlternatives() && !m.liveness.IsMember(pair.Peer.Node)
}

// firstTime returns earlier, or now if that is zero.
func firstTime(earlier, now time.Time) time.Time {
	if earlier.IsZero() {
		return now
	}
	return earlier
}

// settle returns the result for a route that needs no repair.
func (c *routeCheck) settle(pair route.Pair) checkResult {
	if pair.Route == (route.Route{}) && !pair.NeedsProbe() {
		return assumed
	}
	return settled
}

// change changes the route, and makes use of a better one right away.
func (c *routeCheck) change(next func(route.Pair) route.Route) route.Pair {
	n := c.node
	before := n.pair(c.peer)
	after := n.changeRoute(c.peer, next)

	sameWay := after.IsDirect() == before.IsDirect() && after.Addr == before.Addr && after.Relay == before.Relay
	if sameWay {
		return after
	}
	path := after.Describe()
	n.Log.Info("changed the route to a node", "node", n.directory.name(c.peer), "direct", after.IsDirect(),
		"addr", overlay.DisplayAddr(after.GossipAddr()), "reason", path.Reason)
	if !n.IsMember(c.peer) {
		n.life.begin(func() { _ = n.joinAt(c.peer, after.GossipAddr()) }) // the daemon keeps seeking it
	}
	return after
}

// findDetour reports whether the peer responds through WireGuard or some member. It returns the relay
// that this node must choose for that, if any.
func (c *routeCheck) findDetour(ctx context.Context, pair route.Pair, reached bool) (relay overlay.NodeID, found bool) {
	n := c.node
	works := n.repliesByDetour(ctx, c.peer)
	if works && pair.Relay == "" {
		return "", true
	}
	if !works && pair.Relay != "" && time.Since(c.relayChosen) > relayGrace {
		c.badRelays = append(c.badRelays, pair.Relay)
	}

	// If no member reaches the peer, asking them would only add to the load of a partition.
	if n.Detour != nil && (n.IsMember(c.peer) || reached) {
		if relay, found = n.findRelay(ctx, c.peer, c.badRelays); found {
			return relay, true
		}
	}

	switch {
	case works:
		return pair.Relay, true
	case reached && !slices.Contains(c.badRelays, c.peer) && n.mayAddRelay(c.peer):
		return c.peer, true
	}
	c.badRelays = nil
	return "", false
}

// useDetour makes the route indirect, and then tells the peer which relay to connect to. In the other
// order, the peer could still get a reply to a direct probe, and would drop the relay again.
func (c *routeCheck) useDetour(ctx context.Context, pair route.Pair, relay overlay.NodeID, reached bool) checkResult {
	if relay != pair.Relay {
		c.relayChosen = time.Now()
	}
	pair = c.change(func(p route.Pair) route.Route { return p.AsDetour(relay, reached) })

	if isThirdNode := relay != "" && relay != c.peer; isThirdNode && !c.node.agreeOnRelay(ctx, c.peer, relay) {
		return detoured
	}
	if pair.HasNAT() && !pair.Unreached { // no better route is to be expected
		return c.settle(pair)
	}
	return detoured
}

// giveUp handles a peer that responds by no route. If its host has been silent for long enough while
// other members reach it, it is suspended.
func (c *routeCheck) giveUp(ctx context.Context, pair route.Pair, silentSince time.Time) checkResult {
	n := c.node
	if c.best != route.Silent || n.replies(ctx, c.peer) {
		return unanswered
	}

	c.silentSince = silentSince
	if time.Since(silentSince) >= noPathTime && n.liveness.suspendMember(pair.Peer.Node, silentSince) {
		n.liveness.onSuspended(c.peer)
	}
	return unanswered
}
