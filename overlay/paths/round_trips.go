package paths

import (
	"net"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
)

const (
	// MaxRoundTrip limits how much one peer can lengthen this node's timeouts. It allows for a relay that
	// is 700 ms from both nodes.
	MaxRoundTrip = 1500 * time.Millisecond
	// DialTrips is the number of round trips allowed for opening a stream: TCP, TLS and one spare.
	DialTrips = 3
)

// RoundTrips holds the round-trip time to each peer. Timeouts add a multiple of it to a fixed time that
// suits a LAN.
type RoundTrips struct {
	isRemoved func(overlay.NodeID) bool

	mu     sync.Mutex
	latest map[overlay.NodeID]roundTrip
}

// roundTrip has two measurements. The kernel's does not grow when a process is short of CPU, but needs
// a stream, which cannot be opened with timeouts that are too short.
type roundTrip struct{ stream, packet time.Duration }

// Note records the round-trip time of a stream to or from a peer.
func (r *RoundTrips) Note(id overlay.NodeID, conn net.Conn) {
	if rtt := tcpconn.RoundTrip(conn); rtt > 0 {
		r.update(id, func(t *roundTrip, _ bool) { t.stream = min(rtt, MaxRoundTrip) })
	}
}

// NotePing records a ping that has returned in time. Only a late one raises a known value.
func (r *RoundTrips) NotePing(id overlay.NodeID, rtt time.Duration) {
	r.update(id, func(t *roundTrip, known bool) {
		if !known {
			t.packet = rtt
		}
		t.stream, t.packet = min(t.stream, rtt), min(t.packet, rtt)
	})
}

// NoteLate records the round-trip time of a packet that was sent because a ping was late.
func (r *RoundTrips) NoteLate(id overlay.NodeID, rtt time.Duration) {
	r.update(id, func(t *roundTrip, _ bool) { t.packet = min(rtt, MaxRoundTrip) })
}

func (r *RoundTrips) update(id overlay.NodeID, change func(t *roundTrip, known bool)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if t, known := r.latest[id]; !r.isRemoved(id) {
		change(&t, known)
		r.latest[id] = t
	}
}

// To returns the round-trip time to a peer. If it is not known yet, it returns the longest one.
func (r *RoundTrips) To(id overlay.NodeID) time.Duration {
	r.mu.Lock()
	t, known := r.latest[id]
	r.mu.Unlock()
	if !known {
		return r.Longest()
	}
	return max(t.stream, t.packet)
}

// Longest returns the longest round-trip time to any peer, or 0. It ignores packets, so that one
// overloaded peer does not lengthen the timeouts for all.
func (r *RoundTrips) Longest() (rtt time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, t := range r.latest {
		rtt = max(rtt, t.stream)
	}
	return rtt
}

// forget drops a node that was removed from the cluster.
func (r *RoundTrips) forget(id overlay.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.latest, id)
}
