package gossip

import (
	"net"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
)

const (
	// maxRoundTrip limits how much one peer can lengthen this node's timeouts.
	maxRoundTrip = 500 * time.Millisecond
	// dialTrips is the number of round trips allowed for opening a stream: TCP, TLS and one spare.
	dialTrips = 3
)

// roundTrips holds the round-trip time to each peer, as measured on the latest stream. Timeouts add
// a multiple of it to a fixed time that suits a LAN.
type roundTrips struct {
	nodes *directory

	mu     sync.Mutex
	latest map[overlay.NodeID]time.Duration
}

func newRoundTrips(nodes *directory) *roundTrips {
	return &roundTrips{nodes: nodes, latest: map[overlay.NodeID]time.Duration{}}
}

// note records the round-trip time of a stream to or from a peer.
func (r *roundTrips) note(id overlay.NodeID, conn net.Conn) {
	rtt := tcpconn.RoundTrip(conn)
	r.mu.Lock()
	defer r.mu.Unlock()
	if rtt > 0 && !r.nodes.isRemoved(id) {
		r.latest[id] = min(rtt, maxRoundTrip)
	}
}

// to returns the round-trip time to a peer. If it is not known yet, it returns the longest one.
func (r *roundTrips) to(id overlay.NodeID) time.Duration {
	r.mu.Lock()
	rtt, known := r.latest[id]
	r.mu.Unlock()
	if !known {
		return r.longest()
	}
	return rtt
}

func (r *roundTrips) longest() (rtt time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, d := range r.latest {
		rtt = max(rtt, d)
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
