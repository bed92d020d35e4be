package rpc

import "time"

// Latency returns the longest round-trip time from this node to another one. Timeouts suit a LAN, and
// are extended by the round trips that their operation needs. A nil Latency extends nothing.
type Latency func() time.Duration

// The round trips that are added to timeouts.
const (
	// NodeTrips covers a request to a node on a new connection: TCP, TLS, the request, and one spare.
	NodeTrips = 4
	// ReadTrips covers a request that inspects a node, and that node's own probes of its peers.
	ReadTrips = 2 * NodeTrips
	// leaderTrips covers forwarding a request to the leader, and two commits that each wait for an
	// earlier message.
	leaderTrips = NodeTrips + 4
	// RequestTrips covers a request to the managers.
	RequestTrips = NodeTrips + leaderTrips
)

// Extend returns timeout plus a number of round trips.
func (l Latency) Extend(timeout time.Duration, trips int) time.Duration {
	if l == nil {
		return timeout
	}
	return timeout + time.Duration(trips)*l()
}

// dialTime returns the timeout for a new connection. The receiver is a pointer, because a client's
// Latency is set after its transport is created.
func (l *Latency) dialTime() time.Duration { return l.Extend(dialTimeout, NodeTrips) }
