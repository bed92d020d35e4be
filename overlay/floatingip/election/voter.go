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

// Voter is a manager's part. The zero value is ready, and safe for concurrent use.
type Voter struct {
	mu       sync.Mutex
	managers []overlay.NodeID
	since    time.Time // when it first saw these managers
	swept    time.Time
	numbers  map[overlay.NodeID]heard[int64] // of the newest requests
	seats    map[netip.Addr]*seat
}

// heard is what another has said, and when.
type heard[T any] struct {
	said T
	at   time.Time
}

// seat is what a manager knows of one address.
type seat struct {
	voted  overlay.NodeID
	until  time.Time
	holder overlay.NodeID // who said so last
	bids   map[overlay.NodeID]heard[Bid]
}

// headStart is how much sooner than the others the last holder gets votes from a manager that has
// given none for a while: the address stays where its connections are.
const headStart = 3 * Tick

// Vote answers a node, by the manager's nodes and floating addresses. For a Term after its start,
// and after the managers have changed, it gives no vote: one from before may still count.
func (v *Voter) Vote(f *overlay.Facts, by overlay.NodeID, r Request) Votes {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := time.Now()
	if managers := managersOf(f); !slices.Equal(managers, v.managers) {
		v.managers, v.since = managers, now
	}
	v.sweep(now)
	votes := Votes{}
	node, member := f.Nodes[by]
	// One that was overtaken might give back a vote that a later one got.
	if !member || r.Number <= v.numbers[by].said {
		return votes
	}
	v.numbers[by] = heard[int64]{r.Number, now}
	for _, a := range f.Floating {
		b, bids := r.Bids[a.Address]
		if !bids {
			continue
		}
		if v.seats[a.Address] == nil {
			v.seats[a.Address] = &seat{bids: map[overlay.NodeID]heard[Bid]{}}
		}
		quiet := Term + headStart
		if b.Last {
			quiet = Term
		}
		may := now.Sub(v.since) >= quiet && slices.Equal(r.Managers, v.managers) && a.Selects(node)
		votes[a.Address] = v.seats[a.Address].vote(by, b, may, now)
	}
	return votes
}

// sweep forgets what is old, now and then.
func (v *Voter) sweep(now time.Time) {
	if v.seats == nil {
		v.seats, v.numbers = map[netip.Addr]*seat{}, map[overlay.NodeID]heard[int64]{}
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

func forgetOld[T any](all map[overlay.NodeID]heard[T], now time.Time) {
	maps.DeleteFunc(all, func(_ overlay.NodeID, h heard[T]) bool {
		return now.Sub(h.at) > remembered
	})
}

func (s *seat) vote(by overlay.NodeID, b Bid, may bool, now time.Time) (v Vote) {
	s.bids[by] = heard[Bid]{b, now}
	if b.Holds {
		s.holder = by
	}
	switch wants := b.Stands && !b.Yields; {
	case wants && may && (s.voted == by || now.After(s.until)):
		s.voted, s.until, v.Given = by, now.Add(Term), true
		v.Standby, v.Former = s.others(by, now)
	case !wants && s.voted == by:
		s.voted, s.until = "", time.Time{}
	}
	v.Held = s.holder != by && s.isHeld(now)
	for id, h := range s.bids {
		if b.Last || v.Rank == lastRank {
			break
		}
		if h.said.Stands && !h.said.Holds && id < by {
			v.Rank++
		}
	}
	return v
}

func (s *seat) isHeld(now time.Time) bool {
	h := s.bids[s.holder]
	return h.said.Holds && now.Sub(h.at) < Term
}

// others says whether a node beside one stands by, and where the one is that held the address last.
func (s *seat) others(beside overlay.NodeID, now time.Time) (standby bool, former netip.Addr) {
	var latest time.Time
	for id, h := range s.bids {
		if id == beside {
			continue
		}
		standby = standby || h.said.Stands && now.Sub(h.at) < Term
		if held := h.at.Add(-h.said.Ago); h.said.Own.IsValid() && held.After(latest) {
			former, latest = h.said.Own, held
		}
	}
	return standby, former
}

// Forget drops what nodes have said of an address that is removed. The vote runs out by itself.
func (v *Voter) Forget(a netip.Addr) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if s := v.seats[a]; s != nil {
		clear(s.bids)
	}
}

// Row is an address with what nodes have said of it lately.
func (v *Voter) Row(f *overlay.Facts, a overlay.FloatingAddress) overlay.FloatingRow {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := time.Now()
	v.sweep(now)
	row := overlay.FloatingRow{
		Address: a.Address, Interface: a.Interface, NodeLabels: a.NodeLabels,
		Standby: []string{}, Problems: map[string]string{},
	}
	s := cmp.Or(v.seats[a.Address], &seat{})
	if s.isHeld(now) {
		row.Node = f.NodeName(s.holder)
	}
	for id, h := range s.bids {
		if h.said.Stands && !h.said.Holds {
			row.Standby = append(row.Standby, f.NodeName(id))
		}
		if h.said.Problem != "" {
			row.Problems[f.NodeName(id)] = h.said.Problem
		}
		row.InUseBy = max(row.InUseBy, h.said.InUseBy)
	}
	slices.Sort(row.Standby)
	return row
}
