package gossip

import (
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// If two nodes have no route to each other, memberlist may still reach each through a third node, and
// never declares it dead. Each of the two therefore suspends the other; see pair.Suspend.

// suspendMember suspends a member that has failed all probes since begun, and reports whether it did.
// Some other node must have responded meanwhile, or else this node may be the one that is overloaded.
func (l *liveness) suspendMember(id overlay.NodeID, begun time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	unreachable := l.pings[id].missed
	othersResponded := l.lastPing.After(begun)
	if !unreachable || !othersResponded || !l.members[id] {
		return false
	}

	s := l.suspect(id)
	if s == nil {
		return false
	}
	l.setSuspended(s, time.Now())
	return true
}

// Down is like Suspended, but omits the nodes that only this node cannot reach.
func (l *liveness) Down() map[overlay.NodeID]time.Time {
	down := l.Suspended()
	for id := range down {
		if l.IsMember(id) {
			delete(down, id)
		}
	}
	return down
}
