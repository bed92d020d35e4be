package gossip

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

const echoTimeout = 2 * time.Second // for one series of packets

// ping sends an empty frame to each node. The acknowledgement shows that the node is reachable.
func (s *pushes) ping(ids []overlay.NodeID) {
	s.mu.Lock()
	s.lastID++
	pushID := s.lastID
	s.mu.Unlock()

	s.backlog.congestion.noteSent(pushID)
	for _, id := range ids {
		s.members.send(id, withID(s.emptyFrame(), s.peerPushID(pushID, id)))
	}
}

// emptyFrame returns an encoded frame that has no content but is still acknowledged.
func (s *pushes) emptyFrame() []byte {
	b, _ := json.Marshal(frame{V: frameVersion, Kind: kindNodes, From: s.self}) // cannot fail
	return b
}

// Echo returns nil once the node responds over UDP, or an error if it does not before ctx is done. It
// tests the direct path unless either node is NATed.
func (n *Node) Echo(ctx context.Context, to overlay.NodeID) error {
	route := n.Paths.Pair(to)
	probe := frame{Way: pair.ByDirect}
	if route.HasNAT() {
		probe.Way = pair.ByRoute
	} else if !route.HasAddress() {
		return fmt.Errorf("node %s does not respond at any of its addresses", to.Short())
	}

	for ctx.Err() == nil {
		begun := time.Now()
		if _, ok := n.ask(ctx, probe, to, echoTimeout+2*n.trips.To(to)); ok {
			return nil
		}
		if n.liveness.isSuspended(to) {
			return fmt.Errorf("node %s is unreachable, and gossip considers it dead", to.Short())
		}
		sleep(ctx, echoTimeout-time.Since(begun)) // the node's address may not be known yet
	}
	return fmt.Errorf("node %s does not respond over UDP: %w", to.Short(), ctx.Err())
}
