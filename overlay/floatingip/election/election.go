// Package election elects the active node for each floating IP.
//
// Each manager grants its vote to one node at a time, for a Term. A node is active while it has the
// votes of a majority, and counts each vote for less than a Term from when it sent the request. Two
// nodes are therefore never active at once, whichever messages are lost or delayed, as long as
// clocks run at about the same rate. The election needs neither storage nor a Raft leader; decision
// 34 explains why.
package election

import (
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	// Tick is how often the active node and the first standby node request votes.
	Tick = 100 * time.Millisecond
	// Term is how long a manager honors its vote.
	Term = 600 * time.Millisecond

	voteValidity = Term - 50*time.Millisecond // how long a node relies on a vote
	lastRank     = 10                         // nodes ranked lower poll as often as this rank
	// bidTTL is how long a manager remembers a bid. It is longer than the last rank's interval, and
	// than a daemon restart.
	bidTTL = 6 * time.Second
)

// Request asks a manager for its votes.
type Request struct {
	Number   int64              `json:"number"`   // increases, even across restarts
	Managers []overlay.NodeID   `json:"managers"` // sorted; the node needs a majority of them
	Bids     map[netip.Addr]Bid `json:"bids"`
}

// Bid is a node's status for one address.
type Bid struct {
	Candidate     bool `json:"stands,omitempty"` // it is a candidate
	Yields        bool `json:"yields,omitempty"` // it has no majority and returns its votes
	Active        bool `json:"holds,omitempty"`  // it is the active node
	WasLastActive bool `json:"last,omitempty"`   // it knows of no node that was active after it

	// LinkAddr and SinceActive are set if the node may still have connections to the floating IP. They are
	// its own address on the segment, and the time since it was active.
	LinkAddr    netip.Addr    `json:"own,omitzero"`
	SinceActive time.Duration `json:"ago,omitempty"`

	Problem string `json:"problem,omitempty"` // human-readable
	InUseBy string `json:"inUseBy,omitempty"` // MAC of a machine with a conflicting address
}

// Votes is a manager's response.
type Votes map[netip.Addr]Vote

// Vote is a manager's response to one bid.
type Vote struct {
	Granted     bool `json:"given,omitempty"`
	OtherActive bool `json:"held,omitempty"` // another node is active
	Rank        int  `json:"rank,omitempty"` // standby nodes ahead of this one, up to lastRank

	// The remaining fields are set only if Granted is true.

	Standby  bool       `json:"standby,omitempty"` // another node could take over
	Previous netip.Addr `json:"former,omitzero"`   // Bid.LinkAddr of the previously active node
}

// managersOf returns the sorted IDs of the managers.
func managersOf(state *overlay.ClusterState) (ids []overlay.NodeID) {
	for id, n := range state.Nodes {
		if n.Role == overlay.Manager {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}
