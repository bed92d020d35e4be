package gossip

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// lateReplyTimeout is how long a member that has just become distant gets before it is shown as suspect.
const lateReplyTimeout = 800 * time.Millisecond

// checkLatePing finds out whether a member whose ping has not returned in time is distant or gone.
// dialed receives the outcome of memberlist's own attempt over a stream.
func (n *Node) checkLatePing(id overlay.NodeID, dialed <-chan error) {
	begun, known := time.Now(), n.trips.To(id)
	awaitingReply, stopWaiting := context.WithDeadline(n.life, begun.Add(lateReplyTimeout+2*known))

	n.life.begin(func() {
		defer stopWaiting()
		rtt, replied := n.ask(n.life, frame{Way: pair.ByRoute}, id, paths.MaxRoundTrip+2*known)
		if !replied {
			n.Paths.Observe(id, pair.NoReply)
			return
		}
		n.trips.NoteLate(id, rtt)
		n.liveness.notePing(id, rtt)
		n.checkPathMTU(id)
	})

	n.life.begin(func() {
		result := paths.ResultOf(<-dialed)
		if result == pair.Proven {
			n.liveness.noteMissed(id, false)
			return
		}
		if hasStopped := result == pair.Refused && n.Paths.Pair(id).DialsGossip(); !hasStopped {
			<-awaitingReply.Done()
		}
		if n.liveness.noteMissedSince(id, begun) {
			n.liveness.onMissed(id)
		}
	})
}
