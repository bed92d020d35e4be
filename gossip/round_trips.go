package gossip

import (
	"net"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
)

const (
	// maxRoundTrip limits how much one peer can lengthen this node's timeouts. It allows for a relay that
	// is 700 ms from both nodes.
	maxRoundTrip = 1500 * time.Millisecond
	// dialTrips is the number of round trips allowed for opening a stream: TCP, TLS and one spare.
	dialTrips = 3
)

// roundTrips holds the round-trip time to each peer. Timeouts add a multiple of it to a fixed time that
// suits a LAN.
type roundTrips struct {
	nodes *directory

	mu     sync.Mutex
	latest map[overlay.NodeID]roundTrip
}

// roundTrip has two measurements. The kernel's does not grow when a process is short of CPU, but needs
// a stream, which cannot be opened with timeouts that are too short.
type roundTrip struct{ stream, packet time.Duration }

func newRoundTrips(nodes *directory) *roundTrips {
	return &roundTrips{nodes: nodes, latest: map[overlay.NodeID]roundTrip{}}
}

// note records the round-trip time of a stream to or from a peer.
func (r *roundTrips) note(id overlay.NodeID, conn net.Conn) {
	if rtt := tcpconn.RoundTrip(conn); rtt > 0 {
		r.update(id, func(t *roundTrip, _ bool) { t.stream = min(rtt, maxRoundTrip) })
	}
}

// notePing records a ping that has returned in time. Only a late one raises a known value.
func (r *roundTrips) notePing(id overlay.NodeID, rtt time.Duration) {
	r.update(id, func(t *roundTrip, known bool) {
		if !known {
			t.packet = rtt
		}
		t.stream, t.packet = min(t.stream, rtt), min(t.packet, rtt)
	})
}

// noteLate records the round-trip time of a packet that was sent because a ping was late.
func (r *roundTrips) noteLate(id overlay.NodeID, rtt time.Duration) {
	r.update(id, func(t *roundTrip, _ bool) { t.packet = min(rtt, maxRoundTrip) })
}

func (r *roundTrips) update(id overlay.NodeID, change func(t *roundTrip, known bool)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if t, known := r.latest[id]; !r.nodes.isRemoved(id) {
		change(&t, known)
		r.latest[id] = t
	}
}

// to returns the round-trip time to a peer. If it is not known yet, it returns the longest one.
func (r *roundTrips) to(id overlay.NodeID) time.Duration {
	r.mu.Lock()
	t, known := r.latest[id]
	r.mu.Unlock()
	if !known {
		return r.longest()
	}
	return max(t.stream, t.packet)
}

// longest ignores packets, so that one overloaded peer does not lengthen the timeouts for all.
func (r *roundTrips) longest() (rtt time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, t := range r.latest {
		rtt = max(rtt, t.stream)
	}
	return rtt
}

// forget drops a node that was removed from the cluster.
func (r *roundTrips) forget(id overlay.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.latest, id)
}

// RoundTrip returns the longest round-trip time to any peer, or 0 if none is known.
func (n *Node) RoundTrip() time.Duration { return n.trips.longest() }
