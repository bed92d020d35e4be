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
	claimants map[K][]overlay.NodeID // all claimants of values with more than one claim
	withdrawn []conflict[K]          // claims withdrawn since the last settle
	round     uint32                 // number of calls to settle
}

// holder is the node that holds a value, and the round in which it acquired it.
type holder struct {
	node  overlay.NodeID
	since uint32
}

// conflict is a node's claim to a value that another node had first.
type conflict[K comparable] struct {
	value        K
	first, later overlay.NodeID
}

// add records a node's claim to a value.
func (h *holders[K]) add(value K, node overlay.NodeID) {
	var zero K
	if value == zero {
		return
	}
	if h.first == nil {
		h.first, h.claimants = map[K]holder{}, map[K][]overlay.NodeID{}
	}
	current, held := h.first[value]
	switch {
	case !held:
		h.first[value] = holder{node, h.round}
	case h.claimants[value] == nil:
		h.claimants[value] = []overlay.NodeID{current.node, node}
	default:
		h.claimants[value] = append(h.claimants[value], node)
	}
}

// remove withdraws a claim. It takes effect in settle, so a node that renews the claim before then
// keeps the value.
func (h *holders[K]) remove(value K, node overlay.NodeID) {
	var zero K
	if value != zero {
		h.withdrawn = append(h.withdrawn, conflict[K]{value: value, later: node})
	}
}

// has reports whether any node claims the value.
func (h *holders[K]) has(value K) bool {
	_, held := h.first[value]
	return held
}

// resolve applies withdrawals and returns the current disputes. If claims arrive together, as after
// a restart, the node with the lowest number wins because it joined first.
func (h *holders[K]) resolve(number func(overlay.NodeID) uint32) (disputes []conflict[K]) {
	for _, w := range h.withdrawn {
		if all := h.claimants[w.value]; len(all) > 0 {
			i := slices.Index(all, w.later)
			h.claimants[w.value] = slices.Delete(all, i, i+1)
		} else {
			delete(h.first, w.value)
		}
	}
	h.withdrawn = nil
	for value, all := range h.claimants {
		if len(all) == 0 {
			delete(h.claimants, value)
			delete(h.first, value)
			continue
		}
		current := h.first[value]
		if current.since == h.round || !slices.Contains(all, current.node) {
			oldest := func(a, b overlay.NodeID) int { return cmp.Compare(number(a), number(b)) }
			current = holder{slices.MinFunc(all, oldest), h.round}
			h.first[value] = current
		}
		if len(all) == 1 {
			delete(h.claimants, value)
			continue
		}
		for i, node := range all {
			if node != current.node && !slices.Contains(all[:i], node) {
				disputes = append(disputes, conflict[K]{value, current.node, node})
			}
		}
	}
	h.round++
	return disputes
}
