package election

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Voter is a manager's side of the election. The zero value is ready to use. It is safe for
// concurrent use.
type Voter struct {
	mu            sync.Mutex
	managers      []overlay.NodeID
	managersSince time.Time // when it first saw this set of managers
	sweptAt       time.Time
	numbers       map[overlay.NodeID]received[int64] // each node's latest request number
	seats         map[netip.Addr]*seat
}

// received is a value from another node, with its timestamp.
type received[T any] struct {
	value T
	at    time.Time
}

// seat is a manager's election state for one address.
type seat struct {
	votedFor    overlay.NodeID
	voteExpires time.Time
	active      overlay.NodeID // the last node that reported being active
	bids        map[overlay.NodeID]received[Bid]
}

// headStart is how much earlier than other nodes the last active node can get a vote after a quiet
// period. It keeps the address where its connections are.
const headStart = 3 * Tick

// Vote responds to a node's request, using the manager's cluster state. It grants no votes for a
// Term after it starts or the managers change, because an earlier vote may still be valid.
func (v *Voter) Vote(state *overlay.ClusterState, from overlay.NodeID, r Request) Votes {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := time.Now()
	if managers := managersOf(state); !slices.Equal(managers, v.managers) {
		v.managers = managers
		v.managersSince = now
	}
	v.sweep(now)

	votes := Votes{}
	node, isMember := state.Nodes[from]
	// Ignore a reordered request: it might return a vote that a later request obtained.
	if !isMember || r.Number <= v.numbers[from].value {
		return votes
	}
	v.numbers[from] = received[int64]{value: r.Number, at: now}

	for _, a := range state.Floating {
		bid, ok := r.Bids[a.Address]
		if !ok {
			continue
		}
		if v.seats[a.Address] == nil {
			v.seats[a.Address] = &seat{bids: map[overlay.NodeID]received[Bid]{}}
		}

		quietPeriod := Term + headStart
		if bid.WasLastActive {
			quietPeriod = Term
		}
		agreesOnManagers := slices.Equal(r.Managers, v.managers)
		eligible := now.Sub(v.managersSince) >= quietPeriod && agreesOnManagers && a.Selects(node)
		votes[a.Address] = v.seats[a.Address].vote(from, bid, eligible, now)
	}
	return votes
}

// sweep deletes expired state, at most once per Term.
func (v *Voter) sweep(now time.Time) {
	if v.seats == nil {
		v.seats = map[netip.Addr]*seat{}
		v.numbers = map[overlay.NodeID]received[int64]{}
	}
	if now.Sub(v.sweptAt) < Term {
		return
	}

	v.sweptAt = now
	forgetOld(v.numbers, now)
	for a, s := range v.seats {
		forgetOld(s.bids, now)
		if len(s.bids) == 0 && now.After(s.voteExpires) {
			delete(v.seats, a)
		}
	}
}

// forgetOld deletes the values that are older than bidTTL.
func forgetOld[T any](values map[overlay.NodeID]received[T], now time.Time) {
	maps.DeleteFunc(values, func(_ overlay.NodeID, r received[T]) bool { return now.Sub(r.at) > bidTTL })
}

// vote records a node's bid, and grants, renews or takes back the vote.
func (s *seat) vote(from overlay.NodeID, bid Bid, eligible bool, now time.Time) (v Vote) {
	s.bids[from] = received[Bid]{value: bid, at: now}
	if bid.Active {
		s.active = from
	}

	wantsVote := bid.Candidate && !bid.Yields
	isAvailable := s.votedFor == from || now.After(s.voteExpires)
	switch {
	case wantsVote && eligible && isAvailable:
		s.votedFor = from
		s.voteExpires = now.Add(Term)
		v.Granted = true
		v.Standby = s.hasStandby(from, now)
		v.Previous = s.previousAddr(from)
	case !wantsVote && s.votedFor == from:
		s.votedFor = ""
		s.voteExpires = time.Time{}
	}

	v.OtherActive = s.active != from && s.hasActive(now)
	if !bid.WasLastActive {
		v.Rank = s.rank(from)
	}
	return v
}

// rank returns the number of standby nodes with a lower ID, up to lastRank.
func (s *seat) rank(node overlay.NodeID) int {
	rank := 0
	for id, bid := range s.bids {
		if bid.value.Candidate && !bid.value.Active && id < node {
			rank++
		}
		if rank == lastRank {
			break
		}
	}
	return rank
}

// hasActive reports whether a node has claimed to be active within the last Term.
func (s *seat) hasActive(now time.Time) bool {
	bid := s.bids[s.active]
	return bid.value.Active && now.Sub(bid.at) < Term
}

// hasStandby reports whether a node other than except is on standby.
func (s *seat) hasStandby(except overlay.NodeID, now time.Time) bool {
	for id, bid := range s.bids {
		if id != except && bid.value.Candidate && now.Sub(bid.at) < Term {
			return true
		}
	}
	return false
}

// previousAddr returns the address of the node, other than except, that was active most recently and may
// still have connections.
func (s *seat) previousAddr(except overlay.NodeID) (addr netip.Addr) {
	var latest time.Time
	for id, bid := range s.bids {
		lastActive := bid.at.Add(-bid.value.SinceActive)
		if id != except && bid.value.LinkAddr.IsValid() && lastActive.After(latest) {
			addr, latest = bid.value.LinkAddr, lastActive
		}
	}
	return addr
}

// Forget deletes the bids for a removed address. The vote is left to expire.
func (v *Voter) Forget(a netip.Addr) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if s := v.seats[a]; s != nil {
		clear(s.bids)
	}
}

// Row returns the status of an address, according to the nodes' recent bids.
func (v *Voter) Row(state *overlay.ClusterState, a overlay.FloatingAddress) overlay.FloatingRow {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := time.Now()
	v.sweep(now)

	row := overlay.FloatingRow{
		Address:    a.Address,
		Interface:  a.Interface,
		NodeLabels: a.NodeLabels,
		Standby:    []string{},
		Problems:   map[string]string{},
	}
	s := cmp.Or(v.seats[a.Address], &seat{})
	if s.hasActive(now) {
		row.Node = state.NodeName(s.active)
	}

	for id, bid := range s.bids {
		if bid.value.Candidate && !bid.value.Active {
			row.Standby = append(row.Standby, state.NodeName(id))
		}
		if bid.value.Problem != "" {
			row.Problems[state.NodeName(id)] = bid.value.Problem
		}
		row.InUseBy = max(row.InUseBy, bid.value.InUseBy)
	}
	slices.Sort(row.Standby)
	return row
}
