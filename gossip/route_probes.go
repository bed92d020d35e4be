package gossip

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/route"
)

// A route probe is an empty packet whose acknowledgement returns the same way, whatever the routes of
// the two nodes are.

// way is how a probe travels.
type way string

const (
	byRoute  way = ""       // like any other packet
	byDirect way = "direct" // to the peer's address
	byDetour way = "detour" // inside WireGuard, or through a relay
	byMember way = "member" // frame.Through passes it on
	// byChosen is byMember, and asks the receiver to use that member as a relay for the sender.
	byChosen way = "chosen"
)

const (
	replyTimeout = 600 * time.Millisecond // plus two round trips
	minResend    = 60 * time.Millisecond

	// A search for a relay asks the members that are relays already, the preferred ones, and some others.
	otherRelayCandidates = 3
	// maxChosenRelays keeps a NATed node from connecting to each of its peers when it loses its relays.
	maxChosenRelays = 8
)

// ask sends a probe until it is acknowledged, and returns the round-trip time.
func (n *Node) ask(ctx context.Context, probe frame, to overlay.NodeID, timeout time.Duration) (rtt time.Duration, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	probe.V, probe.Kind, probe.From = frameVersion, kindNodes, n.Self

	req := request{to: to, ack: make(chan frame, 1)}
	sent := map[uint64]time.Time{} // by the ID that the peer sees
	resend := time.NewTicker(max(minResend, timeout/10))
	defer resend.Stop()
	for {
		id := n.pushes.addRequest(req)
		context.AfterFunc(ctx, func() { n.pushes.dropRequest(id) })
		probe.ID = n.pushes.peerPushID(id, to)
		sent[probe.ID] = time.Now()
		if !n.sendProbe(probe, to) {
			return 0, false
		}

		select {
		case ack := <-req.ack:
			return time.Since(sent[ack.ID]), true
		case <-resend.C:
		case <-ctx.Done():
			return 0, false
		}
	}
}

// sendProbe sends a probe or its acknowledgement, and reports false if there is no such way.
func (n *Node) sendProbe(f frame, to overlay.NodeID) bool {
	if f.Through != "" {
		f.To = to
	}
	packet, _ := json.Marshal(f) // cannot fail

	switch f.Way {
	case byDirect:
		return n.membership.sendDirect(to, packet)
	case byDetour:
		return n.membership.sendByDetour(to, packet)
	case byMember, byChosen:
		if !n.pair(f.Through).HasAddress() { // this node could not connect to it as a relay
			return false
		}
		n.membership.send(f.Through, packet)
	default:
		n.membership.send(to, packet)
	}
	return true
}

// handleProbe processes a packet whose way is set.
func (n *Node) handleProbe(f frame) {
	switch {
	case f.Through == n.Self && f.To != n.Self:
		packet, _ := json.Marshal(frame{
			V: f.V, Kind: f.Kind, From: f.From, ID: f.ID, Way: f.Way, Through: f.Through, To: f.To,
		})
		n.membership.send(f.To, packet)
		return
	case f.Kind == kindAck:
		n.pushes.respond(f)
		return
	}

	nodes := n.Trust().Nodes
	if _, isMember := nodes[f.From]; !isMember {
		return
	}
	ack := n.ack(f)
	ack.Way, ack.Through = f.Way, f.Through
	replied := n.sendProbe(ack, f.From)

	pair := n.pair(f.From)
	_, relayIsMember := nodes[f.Through]
	hasNewRelay := f.Way == byChosen && replied && relayIsMember && pair.PeerRelay != f.Through
	if hasNewRelay {
		n.changeRoute(f.From, func(p route.Pair) route.Route {
			p.PeerRelay = f.Through
			return p.Route
		})
	}
	if contradicts := (f.Way == byDirect) != pair.IsDirect(); contradicts || hasNewRelay {
		n.doubt(f.From, news)
	}
}

func (n *Node) replyTimeout(id overlay.NodeID) time.Duration { return replyTimeout + 2*n.trips.to(id) }

// replies reports whether a peer acknowledges a packet on the current route.
func (n *Node) replies(ctx context.Context, id overlay.NodeID) bool {
	_, ok := n.ask(ctx, frame{Way: byRoute}, id, n.replyTimeout(id))
	return ok
}

// repliesDirectly reports whether packets pass between the addresses that two nodes have for each
// other.
func (n *Node) repliesDirectly(ctx context.Context, pair route.Pair) bool {
	id := pair.Peer.Node
	_, ok := n.ask(ctx, frame{Way: byDirect}, id, n.replyTimeout(id))
	return ok
}

// repliesByDetour reports whether a peer responds inside WireGuard or through a connected relay.
func (n *Node) repliesByDetour(ctx context.Context, id overlay.NodeID) bool {
	_, ok := n.ask(ctx, frame{Way: byDetour}, id, n.replyTimeout(id)+2*n.trips.longest())
	return ok
}

// repliesThrough reports whether a peer responds to a packet that a member passes on. The member's
// round trip to the peer is not known.
func (n *Node) repliesThrough(ctx context.Context, id, member overlay.NodeID, how way) bool {
	_, ok := n.ask(ctx, frame{Way: how, Through: member}, id, n.replyTimeout(member)+maxRoundTrip/2)
	return ok
}

// agreeOnRelay reports whether a peer will connect to a member as the relay for this node.
func (n *Node) agreeOnRelay(ctx context.Context, id, relay overlay.NodeID) bool {
	return n.repliesThrough(ctx, id, relay, byChosen)
}

// findRelay returns the best member, other than those in skip, that both this node and a peer reach.
func (n *Node) findRelay(ctx context.Context, id overlay.NodeID, skip []overlay.NodeID) (relay overlay.NodeID, ok bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	members := n.relayCandidates(append(slices.Clip(skip), id))
	replies := make([]chan bool, len(members))
	for i, member := range members {
		replies[i] = make(chan bool, 1)
		if !n.life.begin(func() { replies[i] <- n.repliesThrough(ctx, id, member, byMember) }) {
			return "", false
		}
	}
	for i, member := range members {
		if <-replies[i] {
			return member, true
		}
	}
	return "", false
}

// relayCandidates returns some of the members that this node can connect to, best first. The others
// get their turn in later searches.
func (n *Node) relayCandidates(skip []overlay.NodeID) (some []overlay.NodeID) {
	usable := slices.DeleteFunc(route.RankRelays(n.Trust().Nodes), func(id overlay.NodeID) bool {
		if id == n.Self || slices.Contains(skip, id) || n.liveness.isSuspended(id) {
			return true
		}
		pair := n.pair(id)
		return !pair.Negotiates() || !pair.HasAddress()
	})

	chosen := n.ChosenRelays()
	others := len(usable) - overlay.MaxRelays
	for i, id := range usable {
		if i < overlay.MaxRelays || slices.Contains(chosen, id) || rand.N(others) < otherRelayCandidates {
			some = append(some, id)
		}
	}
	return some
}

// mayAddRelay reports whether this node may stay connected to one more relay.
func (n *Node) mayAddRelay(id overlay.NodeID) bool {
	chosen := n.ChosenRelays()
	return n.Detour != nil && (len(chosen) < maxChosenRelays || slices.Contains(chosen, id))
}

// fetchNodeRecords gets the record of a node that cannot deliver it from one of the members.
func (n *Node) fetchNodeRecords(ctx context.Context, lacking overlay.NodeID) {
	if members := n.relayCandidates([]overlay.NodeID{lacking}); len(members) > 0 {
		_ = n.exchange(ctx, members[rand.N(len(members))], exchangeDialTimeout) // the next check repeats it
	}
}
