// Package election chooses the one node that holds a floating address.
//
// Each manager gives its vote to one node at a time, for a Term. A node holds the address while it
// has the votes of most managers, and counts each for less than a Term from when it asked. So two
// never hold it, whatever is lost or late, as long as clocks run at about the same speed. Nothing
// is written down and no leader is needed: docs/decisions/0034 says why.
package election

import (
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	// Tick is how often the holder, and the first node that stands by, ask for votes.
	Tick = 100 * time.Millisecond
	// Term is how long a manager stands by its vote.
	Term = 600 * time.Millisecond

	counted  = Term - 50*time.Millisecond // how long a node counts on a vote
	lastRank = 10                         // nodes further back ask as seldom as this one
	// how long a manager remembers a bid: longer than the last rank waits, or a daemon restarts
	remembered = 6 * time.Second
)

// Request asks a manager for its votes.
type Request struct {
	Number   int64              `json:"number"`   // grows, also over restarts
	Managers []overlay.NodeID   `json:"managers"` // of whom the node needs most; sorted
	Bids     map[netip.Addr]Bid `json:"bids"`
}

// Bid is what a node says of an address.
type Bid struct {
	Stands bool `json:"stands,omitempty"` // it can and would hold it
	Yields bool `json:"yields,omitempty"` // it has too few votes, and gives them back
	Holds  bool `json:"holds,omitempty"`  // it answers for it
	Last   bool `json:"last,omitempty"`   // it knows of nobody who has held it after itself

	// Of a node that may have connections at the address: its own address on the segment, and how
	// long ago it held that one.
	Own netip.Addr    `json:"own,omitzero"`
	Ago time.Duration `json:"ago,omitempty"`

	Problem string `json:"problem,omitempty"` // for people
	InUseBy string `json:"inUseBy,omitempty"` // the MAC of another machine that has it
}

// Votes are a manager's answer.
type Votes map[netip.Addr]Vote

// Vote is a manager's answer to a bid.
type Vote struct {
	Given bool `json:"given,omitempty"`
	Held  bool `json:"held,omitempty"` // by another node
	Rank  int  `json:"rank,omitempty"` // how many stand by before this node, up to lastRank

	// With a vote that is given:

	Standby bool       `json:"standby,omitempty"` // another node would take the address over
	Former  netip.Addr `json:"former,omitzero"`   // Own of the node that held it before
}

// managersOf are the IDs of the managers, sorted.
func managersOf(f *overlay.Facts) (ids []overlay.NodeID) {
	for id, n := range f.Nodes {
		if n.Role == overlay.Manager {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}
