package datapath

import (
	"net/netip"
	"time"
)

// TCPCounters are the totals of a network namespace, for both address families.
type TCPCounters struct {
	Opened      uint64 // connections that it has tried to open
	Accepted    uint64
	Established uint64 // at present
	// Failures counts the events that a failed connection may cause: failed attempts, timeouts, missing
	// routes, ICMP errors, and aborts. One connection may cause several.
	Failures uint64
	Timeouts uint64 // the retransmission timeouts among Failures
	Aborts   uint64 // the connections among Failures that it has reset itself, as some health checks do
	Received uint64 // segments
	SentData uint64 // segments with new data
}

// Outcome is how an attempt to reach a destination has ended.
type Outcome string

// The outcomes of attempts.
const (
	Connected   Outcome = "connected"
	Slow        Outcome = "slow" // connected after more than a second, or stalled or abandoned later
	Refused     Outcome = "refused"
	Unanswered  Outcome = "unanswered"
	Unreachable Outcome = "unreachable" // an ICMP error has ended it
	Unresolved  Outcome = "unresolved"  // the lookup of its name has failed
)

// Attempts counts a workload's TCP connections to one destination that had the same outcome.
type Attempts struct {
	To      netip.AddrPort
	Outcome Outcome
	Count   int
}

// TCPState is the phase of a TCP socket, as far as it tells whether the peer answers.
type TCPState int

// The phases of TCP sockets.
const (
	Connecting TCPState = iota // SYN_SENT
	Open                       // ESTABLISHED
	Closing                    // any later state, including TIME_WAIT
)

// TCPSocket is a TCP socket that has a peer. Its IPv4 addresses are never mapped to IPv6.
type TCPSocket struct {
	Local, Peer netip.AddrPort
	State       TCPState
	IsInbound   bool // a listener has accepted it, or has queued it
	Retransmits int  // of the oldest unacknowledged segment
	Unread      int  // bytes that the program has not read
	HasSent     bool // any data
	// SinceReceived and SinceSent are the times since the last data, or else since the handshake. They are 0 in TIME_WAIT.
	SinceReceived, SinceSent time.Duration
}

// These identify the TCP connections that heddle itself opens in a workload's namespace, which are not the
// workload's attempts. Unlike a mark, neither affects routes or firewall rules.
const (
	ProbeTTL      = 67         // of their packets
	ProbePriority = 0x68650000 // of their sockets; queueing disciplines treat it like 0
)
