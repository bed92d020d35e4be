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

// holder is the node that holds a value, and the round in which it acquired it.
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
func (h *holders[K]) add(value K, node overlay.NodeID) {
	var zero K
	if value == zero {
		return
	}
	if h.first == nil {
		h.first, h.rivals = map[K]holder{}, map[K][]overlay.NodeID{}
	}
	current, held := h.first[value]
	switch {
	case !held:
		h.first[value] = holder{node, h.turn}
	case h.rivals[value] == nil:
		h.rivals[value] = []overlay.NodeID{current.node, node}
	default:
		h.rivals[value] = append(h.rivals[value], node)
	}
}

// remove withdraws a claim. It takes effect in settle, so a node that renews the claim before then
// keeps the value.
func (h *holders[K]) remove(value K, node overlay.NodeID) {
	var zero K
	if value != zero {
		h.withdrawn = append(h.withdrawn, dispute[K]{what: value, late: node})
	}
}

// has reports whether any node claims the value.
func (h *holders[K]) has(value K) bool {
	_, held := h.first[value]
	return held
}

// settle applies withdrawals and returns the current disputes. If claims arrive together, as after
// a restart, the node with the lowest number wins because it joined first.
func (h *holders[K]) settle(number func(overlay.NodeID) uint32) (disputes []dispute[K]) {
	for _, w := range h.withdrawn {
		if all := h.rivals[w.what]; len(all) > 0 {
			i := slices.Index(all, w.late)
			h.rivals[w.what] = slices.Delete(all, i, i+1)
		} else {
			delete(h.first, w.what)
		}
	}
	h.withdrawn = nil
	for value, all := range h.rivals {
		if len(all) == 0 {
			delete(h.rivals, value)
			delete(h.first, value)
			continue
		}
		current := h.first[value]
		if current.since == h.turn || !slices.Contains(all, current.node) {
			oldest := func(a, b overlay.NodeID) int { return cmp.Compare(number(a), number(b)) }
			current = holder{slices.MinFunc(all, oldest), h.turn}
			h.first[value] = current
		}
		if len(all) == 1 {
			delete(h.rivals, value)
			continue
		}
		for i, node := range all {
			if node != current.node && !slices.Contains(all[:i], node) {
				disputes = append(disputes, dispute[K]{value, current.node, node})
			}
		}
	}
	h.turn++
	return disputes
}
