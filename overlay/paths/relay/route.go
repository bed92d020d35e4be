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

	var lowest cost
	consider := func(s *session) {
		if !s.isOpen() || slices.Contains(skip, s) {
			return
		}
		c := s.cost(to)
		if s.peer != to && slices.Contains(n.drained, s.id) {
			c.class = max(c.class, drained)
		}
		if best == nil || c.isBelow(lowest) {
			best, lowest = s, c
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

// class ranks a session as a route to a node. Lower is better.
type class int

const (
	oneHop class = iota
	twoHops
	unsettled
	reportedEarlier // the destination may never connect to this relay
	drained
	reportedRecently
	stale
)

// cost orders routes by class, and then by when the relay has reported the destination unreachable.
// If every relay has, that tries them in turn, and stays with the one that works.
type cost struct {
	class    class
	reported time.Time
}

func (c cost) isBelow(other cost) bool {
	return c.class < other.class || c.class == other.class && c.reported.Before(other.reported)
}

func (s *session) cost(to rawID) cost {
	if s.untilStale() <= 0 {
		return cost{class: stale}
	}
	if s.peer == to {
		return cost{class: oneHop}
	}

	s.mu.Lock()
	reported, wasReported := s.noRoute[to]
	s.mu.Unlock()
	switch {
	case wasReported && time.Since(reported) < avoidFor:
		return cost{class: reportedRecently, reported: reported}
	case wasReported:
		return cost{class: reportedEarlier, reported: reported}
	case time.Since(s.opened) < settleTime:
		return cost{class: unsettled}
	}
	return cost{class: twoHops}
}

// avoid records that the relay has no working session with a node.
func (s *session) avoid(node rawID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noRoute[node] = time.Now()
}
