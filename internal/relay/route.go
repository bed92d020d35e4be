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
	own := n.clients[sessionKey{to, ch}]
	var lowest time.Duration
	consider := func(s *session) {
		if s.isOpen() && !slices.Contains(skip, s) {
			if c := s.cost(to); best == nil || c < lowest {
				best, lowest = s, c
			}
		}
	}
	consider(own)
	// Ties go to the first. The offset spreads pairs of nodes over the relays.
	links, offset := n.links[ch], int(to[0]^n.self[0])
	for i := range links {
		consider(links[(offset+i)%len(links)].current.Load())
	}
	return best, best != nil && best == own
}

// cost ranks a session as a route to a node. Lower is better.
func (s *session) cost(to rawID) time.Duration {
	const oneHop, twoHops, unsettled, stale = 0, 1, 2, 2 * avoidFor
	switch {
	case s.untilStale() <= 0:
		return stale
	case s.peer == to:
		return oneHop
	}
	s.mu.Lock()
	reported, avoided := s.noRoute[to]
	s.mu.Unlock()
	if avoided {
		// If every relay has reported the node, this tries them in turn.
		if left := avoidFor - time.Since(reported); left > 0 {
			return unsettled + left
		}
	}
	if time.Since(s.opened) < settleTime {
		return unsettled
	}
	return twoHops
}

// avoid records that the relay has no working session with a node.
func (s *session) avoid(node rawID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noRoute[node] = time.Now()
}
