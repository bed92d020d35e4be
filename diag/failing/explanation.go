// Package failing decides which connections of a node's workloads keep failing, and how much that matters.
// It does no I/O. See docs/dev/decisions/0121.
package failing

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Question describes connections whose failure needs an explanation.
type Question struct {
	Client  overlay.EndpointID // a local one, in the network through which it reaches the destination
	Name    string             // of the destination; an address if it has none
	To      netip.AddrPort     // of a recent attempt; zero if the lookup fails
	Outcome datapath.Outcome
	// IsDenied is set if a policy refuses the lookup, and IsUnanswered if no name server replies.
	IsDenied, IsUnanswered bool
	Last                   Holder // who had the name when it last worked; zero if nobody in the cluster did
	// Spare is a workload that the client has reached since, and that may have taken over from Last.
	Spare Holder
}

// Holder is a workload that has a name or an address.
type Holder struct {
	Workload string `json:"workload,omitempty"`
	Node     string `json:"node,omitempty"`
	Service  string `json:"service,omitempty"` // set if the destination was that service
}

// Explanation says why connections fail.
type Explanation struct {
	Cause problem.Cause
	// Reason continues the sentence "connections from CLIENTS to DESTINATION fail: ". It names no client, so
	// that it is the same for all replicas.
	Reason string
	Remedy string // commands and rules are in backquotes
	// Holders are the workloads, the service and the nodes behind the destination, now or when it last worked.
	Holders []problem.Subject
	// Silenced has the codes of Holders' problems that their own node does not report, because of a silence.
	Silenced []problem.Code
}
