package relay

import (
	"slices"
	"time"
)

const (
	// avoidFor is how long a relay is avoided for a node that it has reported unreachable.
	avoidFor = 5 * time.Second
	// settleTime is how long a new session ranks below older ones. After a relay restarts, the
	// destination may need that long to reconnect to it.
	settleTime = 3 * time.Second
)

// route returns the best session for reaching a node, other than those in skip, or nil. direct is
// set if this node is a relay and the session is the destination's own.
func (n *Node) route(to rawID, ch channel, skip []*session) (best *session, direct bool) {
	n.mu.RLock()
	defer n.mu.RUnlock()

	var lowestCost time.Duration
	consider := func(s *session) {
		if !s.isOpen() || slices.Contains(skip, s) {
			return
		}
		cost := s.cost(to)
		if s.peer != to && slices.Contains(n.drained, s.id) {
			cost = max(cost, costDrained)
		}
		if best == nil || cost < lowestCost {
			best, lowestCost = s, cost
		}
	}

	own := n.clients[sessionKey{peer: to, channel: ch}]
	consider(own)

	// Ties go to the first. The offset spreads pairs of nodes over the relays.
	links := n.links[ch]
	offset := int(to[0] ^ n.self[0])
	for i := range links {
		consider(links[(offset+i)%len(links)].current.Load())
	}
	return best, best != nil && best == own
}

// Costs of routes. They are durations, so that the time for which a relay is still avoided can be
// added to them.
const (
	costOneHop    time.Duration = 0
	costTwoHops   time.Duration = 1
	costUnsettled time.Duration = 2
	costDrained   time.Duration = 3
	costStale                   = 2 * avoidFor
)

// cost ranks a session as a route to a node. Lower is better.
func (s *session) cost(to rawID) time.Duration {
	if s.untilStale() <= 0 {
		return costStale
	}
	if s.peer == to {
		return costOneHop
	}

	s.mu.Lock()
	reported, avoided := s.noRoute[to]
	s.mu.Unlock()
	if avoided {
		// If every relay has reported the node, this tries them in turn.
		if left := avoidFor - time.Since(reported); left > 0 {
			return costUnsettled + left
		}
	}

	if time.Since(s.opened) < settleTime {
		return costUnsettled
	}
	return costTwoHops
}

// avoid records that the relay has no working session with a node.
func (s *session) avoid(node rawID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noRoute[node] = time.Now()
}
