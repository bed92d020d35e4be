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
	mu       sync.Mutex
	managers []overlay.NodeID
	since    time.Time // when it first saw this set of managers
	swept    time.Time
	numbers  map[overlay.NodeID]received[int64] // each node's latest request number
	seats    map[netip.Addr]*seat
}

// received is a value from another node, with its timestamp.
type received[T any] struct {
	value T
	at    time.Time
}

// seat is a manager's election state for one address.
type seat struct {
	voted  overlay.NodeID
	until  time.Time
	active overlay.NodeID // the last node that reported being active
	bids   map[overlay.NodeID]received[Bid]
}

// headStart is how much earlier than other nodes the last active node can get a vote after a quiet
// period. It keeps the address where its connections are.
const headStart = 3 * Tick

// Vote responds to a node's request, using the manager's cluster state. It grants no votes for a
// Term after it starts or the managers change, because an earlier vote may still be valid.
func (v *Voter) Vote(f *overlay.ClusterState, from overlay.NodeID, r Request) Votes {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := time.Now()
	if managers := managersOf(f); !slices.Equal(managers, v.managers) {
		v.managers, v.since = managers, now
	}
	v.sweep(now)
	votes := Votes{}
	node, member := f.Nodes[from]
	// Ignore a reordered request: it might return a vote that a later request obtained.
	if !member || r.Number <= v.numbers[from].value {
		return votes
	}
	v.numbers[from] = received[int64]{r.Number, now}
	for _, a := range f.Floating {
		b, ok := r.Bids[a.Address]
		if !ok {
			continue
		}
		if v.seats[a.Address] == nil {
			v.seats[a.Address] = &seat{bids: map[overlay.NodeID]received[Bid]{}}
		}
		quiet := Term + headStart
		if b.WasLastActive {
			quiet = Term
		}
		eligible := now.Sub(v.since) >= quiet && slices.Equal(r.Managers, v.managers) && a.Selects(node)
		votes[a.Address] = v.seats[a.Address].vote(from, b, eligible, now)
	}
	return votes
}

// sweep deletes expired state, at most once per Term.
func (v *Voter) sweep(now time.Time) {
	if v.seats == nil {
		v.seats, v.numbers = map[netip.Addr]*seat{}, map[overlay.NodeID]received[int64]{}
	}
	if now.Sub(v.swept) < Term {
		return
	}
	v.swept = now
	forgetOld(v.numbers, now)
	for a, s := range v.seats {
		if forgetOld(s.bids, now); len(s.bids) == 0 && now.After(s.until) {
			delete(v.seats, a)
		}
	}
}

func forgetOld[T any](all map[overlay.NodeID]received[T], now time.Time) {
	maps.DeleteFunc(all, func(_ overlay.NodeID, h received[T]) bool {
		return now.Sub(h.at) > bidTTL
	})
}

func (s *seat) vote(from overlay.NodeID, b Bid, eligible bool, now time.Time) (v Vote) {
	s.bids[from] = received[Bid]{b, now}
	if b.Active {
		s.active = from
	}
	switch wants := b.Candidate && !b.Yields; {
	case wants && eligible && (s.voted == from || now.After(s.until)):
		s.voted, s.until, v.Granted = from, now.Add(Term), true
		v.Standby, v.Previous = s.others(from, now)
	case !wants && s.voted == from:
		s.voted, s.until = "", time.Time{}
	}
	v.OtherActive = s.active != from && s.hasActive(now)
	for id, h := range s.bids {
		if b.WasLastActive || v.Rank == lastRank {
			break
		}
		if h.value.Candidate && !h.value.Active && id < from {
			v.Rank++
		}
	}
	return v
}

func (s *seat) hasActive(now time.Time) bool {
	h := s.bids[s.active]
	return h.value.Active && now.Sub(h.at) < Term
}

// others reports whether a node other than except is on standby, and returns the address of the
// previously active node.
func (s *seat) others(except overlay.NodeID, now time.Time) (standby bool, former netip.Addr) {
	var latest time.Time
	for id, h := range s.bids {
		if id == except {
			continue
		}
		standby = standby || h.value.Candidate && now.Sub(h.at) < Term
		if held := h.at.Add(-h.value.SinceActive); h.value.LinkAddr.IsValid() && held.After(latest) {
			former, latest = h.value.LinkAddr, held
		}
	}
	return standby, former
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
func (v *Voter) Row(f *overlay.ClusterState, a overlay.FloatingAddress) overlay.FloatingRow {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := time.Now()
	v.sweep(now)
	row := overlay.FloatingRow{
		Address: a.Address, Interface: a.Interface, NodeLabels: a.NodeLabels,
		Standby: []string{}, Problems: map[string]string{},
	}
	s := cmp.Or(v.seats[a.Address], &seat{})
	if s.hasActive(now) {
		row.Node = f.NodeName(s.active)
	}
	for id, h := range s.bids {
		if h.value.Candidate && !h.value.Active {
			row.Standby = append(row.Standby, f.NodeName(id))
		}
		if h.value.Problem != "" {
			row.Problems[f.NodeName(id)] = h.value.Problem
		}
		row.InUseBy = max(row.InUseBy, h.value.InUseBy)
	}
	slices.Sort(row.Standby)
	return row
}
