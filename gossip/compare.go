package gossip

import (
	"context"
	"encoding/json"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// An exchange costs a TLS handshake and digests that grow with the cluster, and usually finds
// nothing to transfer. Two nodes therefore first compare checksums, which takes one packet in each
// direction. A matching checksum only avoids an exchange; it never advances a mark. An older build
// acknowledges the request without a checksum, which counts as a mismatch.

// Scopes of a checksum. Both cover the removals, and the networks that the two nodes share.
const (
	scopePair = "pair" // the records that the two nodes own
	scopeAll  = "all"  // the records of all nodes
)

const (
	maxComparisons = 32 // concurrent comparisons in one Sync
	compareRetry   = 150 * time.Millisecond
	compareTries   = 3 // the wait doubles after each

	// maxRepairs limits concurrent exchanges after a mismatch. Each one also relays the records of
	// other nodes, so most of the comparisons that queue behind it will match.
	maxRepairs        = 2
	repairSlotTimeout = 3 * time.Second // after this, a stalled exchange no longer counts
)

// checksum summarizes what an exchange with a peer would compare. The peer computes the same value
// if it holds the same data. It is never 0.
func (n *Node) checksum(peer overlay.NodeID, scope string, salt uint64) uint64 {
	all := scope == scopeAll
	sum := n.directory.checksum(peer, all, salt) + n.records.checksum(peer, all, salt)
	return sum | 1
}

// compare reports whether a peer's checksum matches this node's. It fails if the peer does not
// respond. leases prove to the peer that this node participates in their networks.
func (n *Node) compare(
	ctx context.Context, id overlay.NodeID, scope string, leases []part,
) (same bool, err error) {
	if !n.gossipAddress(id).IsValid() {
		return false, nil // an exchange can use memberlist's address
	}

	query := frame{V: frameVersion, Kind: kindNodes, From: n.Self, Compare: scope, Networks: leases}
	packet, _ := json.Marshal(query) // cannot fail
	if len(packet) > n.membership.maxPacket(id) {
		query.Networks = nil
		packet, _ = json.Marshal(query)
	}

	ack, ok := n.pushes.request(ctx, id, packet)
	if !ok {
		return false, overlay.Errorf(overlay.Unavailable, "node %s is unreachable", n.directory.name(id))
	}
	return ack.Sum == n.checksum(id, scope, ack.ID), nil
}

// sendChecksum responds to a request for a checksum.
func (n *Node) sendChecksum(query frame) {
	if len(query.Networks) == 1 {
		n.records.learnParticipants(query.From, query.Networks)
	}

	ack := n.ack(query)
	// Pushes can deliver all current records but skip superseded ones. Only an exchange closes the gaps.
	if query.Compare != scopePair || !n.records.hasGaps(query.From) {
		ack.Sum = n.checksum(query.From, query.Compare, query.ID)
	}
	if packet, err := json.Marshal(ack); err == nil {
		n.membership.send(query.From, packet)
	}
}

// request is a packet whose sender is waiting for the content of the acknowledgement.
type request struct {
	to  overlay.NodeID
	ack chan frame
}

// request sends an encoded frame to a peer until it is acknowledged, and returns the
// acknowledgement. It reports false if there is none after compareTries attempts.
func (s *pushes) request(ctx context.Context, to overlay.NodeID, packet []byte) (ack frame, ok bool) {
	req := request{to: to, ack: make(chan frame, 1)}
	var ids []uint64 // one for each attempt, so that a response shows how long it took
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, id := range ids {
			delete(s.requests, id)
		}
	}()

	for try := 0; try < compareTries && ctx.Err() == nil; try++ {
		id := s.addRequest(req)
		ids = append(ids, id)
		s.backlog.congestion.noteSent(id)
		s.members.send(to, withID(packet, s.peerPushID(id, to)))

		select {
		case ack = <-req.ack:
			return ack, true
		case <-ctx.Done():
		case <-time.After(s.backlog.retryAfter(compareRetry)<<try + s.members.trips.To(to)/2):
		}
	}
	return frame{}, false
}

// addRequest registers a request under a new push ID. The caller must drop it.
func (s *pushes) addRequest(req request) (id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastID++
	s.requests[s.lastID] = req
	return s.lastID
}

// dropRequest undoes addRequest.
func (s *pushes) dropRequest(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.requests, id)
}

// respond passes an acknowledgement to the request that is waiting for it, if any.
func (s *pushes) respond(ack frame) {
	id := s.peerPushID(ack.ID, ack.From)
	s.backlog.congestion.noteResponse(id)

	s.mu.Lock()
	defer s.mu.Unlock()
	if req := s.requests[id]; req.to == ack.From {
		select {
		case req.ack <- ack:
		default: // a duplicate
		}
	}
}
