// Package traffic defines the traffic statistics that a node reports for its workloads.
package traffic

import (
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Reading is a snapshot of one node's traffic statistics.
type Reading struct {
	Node          overlay.NodeID
	At            time.Time // when it was taken, on the node's clock
	Endpoints     []Counters
	Conversations []Conversation // the largest by bytes, at most MaxConversations
	History       []History
}

// MaxConversations is the maximum number of conversations in a Reading.
const MaxConversations = 1000

// Counters holds the totals of an endpoint's interface since it was created.
type Counters struct {
	Endpoint       overlay.EndpointID
	Received, Sent uint64 // bytes
}

// Conversation sums up the established TCP connections between an endpoint and one address.
type Conversation struct {
	Endpoint       overlay.EndpointID
	Peer           netip.Addr
	Connections    int
	Received, Sent uint64 // bytes over these connections
}

// HistoryMinutes is the number of minutes of traffic history that a node keeps.
const HistoryMinutes = 60

// History holds the bytes per minute that a node's workloads in one network received and sent,
// oldest first, for at most HistoryMinutes.
type History struct {
	Network        overlay.NetworkID
	Received, Sent []uint64
}
