package conflicts

import (
	"cmp"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// holders tracks which node first claimed each value. A node keeps a value for as long as it claims
// it. Claims are added and removed incrementally, and claims to the zero K are ignored.
type holders[K comparable] struct {
	first     map[K]holder
	rivals    map[K][]overlay.NodeID // all claimants of values with more than one claim
	withdrawn []dispute[K]           // claims withdrawn since the last settle
	turn      uint32                 // number of calls to settle
}

// holder is the node that holds a value, and the turn in which it got it.
type holder struct {
	node  overlay.NodeID
	since uint32
}

// dispute is a node's claim to a value that another node had first.
type dispute[K comparable] struct {
	what        K
	first, late overlay.NodeID
}

// add records a node's claim to a value.
func (h *holders[K]) add(what K, node overlay.NodeID) {
	var nothing K
	if what == nothing {
		return
	}
	if h.first == nil {
		h.first, h.rivals = map[K]holder{}, map[K][]overlay.NodeID{}
	}
	is, held := h.first[what]
	switch {
	case !held:
		h.first[what] = holder{node, h.turn}
	case h.rivals[what] == nil:
		h.rivals[what] = []overlay.NodeID{is.node, node}
	default:
		h.rivals[what] = append(h.rivals[what], node)
	}
}

// remove withdraws a claim. It takes effect in settle, so a node that renews the claim before then
// keeps the value.
func (h *holders[K]) remove(what K, node overlay.NodeID) {
	var nothing K
	if what != nothing {
		h.withdrawn = append(h.withdrawn, dispute[K]{what: what, late: node})
	}
}

// has reports whether any node claims the value.
func (h *holders[K]) has(what K) bool {
	_, held := h.first[what]
	return held
}

// settle applies withdrawals and returns the current disputes. If claims arrive together, as after
// a restart, the node with the lowest number wins because it joined first.
func (h *holders[K]) settle(number func(overlay.NodeID) uint32) (late []dispute[K]) {
	for _, g := range h.withdrawn {
		if all := h.rivals[g.what]; len(all) > 0 {
			i := slices.Index(all, g.late)
			h.rivals[g.what] = slices.Delete(all, i, i+1)
		} else {
			delete(h.first, g.what)
		}
	}
	h.withdrawn = nil
	for what, all := range h.rivals {
		if len(all) == 0 {
			delete(h.rivals, what)
			delete(h.first, what)
			continue
		}
		is := h.first[what]
		if is.since == h.turn || !slices.Contains(all, is.node) {
			oldest := func(a, b overlay.NodeID) int { return cmp.Compare(number(a), number(b)) }
			is = holder{slices.MinFunc(all, oldest), h.turn}
			h.first[what] = is
		}
		if len(all) == 1 {
			delete(h.rivals, what)
			continue
		}
		for i, node := range all {
			if node != is.node && !slices.Contains(all[:i], node) {
				late = append(late, dispute[K]{what, is.node, node})
			}
		}
	}
	h.turn++
	return late
}
