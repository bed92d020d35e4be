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
	// Edges are the most recently active, at most MaxEdges. A node counts them only while readings are
	// requested at least every 30 seconds, so the first reading has only the open connections.
	Edges []Edge `json:",omitempty"`
	// Sampled lists the endpoints for which Edge.Started is counted.
	Sampled []overlay.EndpointID `json:",omitempty"`
	// Published holds the host ports that forward to each endpoint.
	Published map[overlay.EndpointID][]overlay.Publish `json:",omitempty"`
}

// Limits of the edges in a Reading.
const (
	MaxEdges     = 2000
	EdgeLifetime = 5 * time.Minute // an edge that is idle for longer is forgotten
)

// Edge is the traffic between an endpoint and one address, in one direction and on one server port.
// Its totals start when the node first sees it.
type Edge struct {
	Endpoint overlay.EndpointID
	// Peer is omitted for the sum of the public addresses that are too many to list.
	Peer    netip.Addr `json:",omitzero"`
	Inbound bool       `json:",omitempty"` // the peer is the client
	Proto   string     // "tcp" or "udp"
	Port    uint16
	Open    int `json:",omitempty"` // established TCP connections
	// Started is the number of TCP connection attempts, or of UDP packets from the client. At high
	// rates, it is estimated from a sample.
	Started uint64 `json:",omitempty"`
	// Received and Sent are the endpoint's bytes on the TCP connections that were open at a reading.
	Received, Sent uint64        `json:",omitempty"`
	Idle           time.Duration `json:",omitempty"` // since the last packet or open connection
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
