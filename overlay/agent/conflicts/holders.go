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
	withdrawn []conflict[K]          // claims withdrawn since the last call to resolve
	round     uint32                 // number of calls to resolve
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
		h.first = map[K]holder{}
		h.claimants = map[K][]overlay.NodeID{}
	}

	current, held := h.first[value]
	switch {
	case !held:
		h.first[value] = holder{node: node, since: h.round}
	case h.claimants[value] == nil:
		h.claimants[value] = []overlay.NodeID{current.node, node}
	default:
		h.claimants[value] = append(h.claimants[value], node)
	}
}

// remove withdraws a claim. It takes effect in resolve, so a node that renews the claim before then
// keeps the value.
func (h *holders[K]) remove(value K, node overlay.NodeID) {
	var zero K
	if value != zero {
		h.withdrawn = append(h.withdrawn, conflict[K]{value: value, later: node})
	}
}

// resolve applies withdrawals and returns the current conflicts. If claims arrive together, as after
// a restart, the node with the lowest number wins because it joined first.
func (h *holders[K]) resolve(number func(overlay.NodeID) uint32) (conflicts []conflict[K]) {
	h.applyWithdrawals()

	byNumber := func(a, b overlay.NodeID) int { return cmp.Compare(number(a), number(b)) }
	for value, nodes := range h.claimants {
		if len(nodes) == 0 {
			delete(h.claimants, value)
			delete(h.first, value)
			continue
		}

		current := h.first[value]
		arrivedTogether := current.since == h.round
		if arrivedTogether || !slices.Contains(nodes, current.node) {
			current = holder{node: slices.MinFunc(nodes, byNumber), since: h.round}
			h.first[value] = current
		}
		if len(nodes) == 1 {
			delete(h.claimants, value)
			continue
		}

		for i, node := range nodes {
			if node != current.node && !slices.Contains(nodes[:i], node) {
				conflicts = append(conflicts, conflict[K]{value: value, first: current.node, later: node})
			}
		}
	}

	h.round++
	return conflicts
}

func (h *holders[K]) applyWithdrawals() {
	for _, claim := range h.withdrawn {
		if nodes := h.claimants[claim.value]; len(nodes) > 0 {
			i := slices.Index(nodes, claim.later)
			h.claimants[claim.value] = slices.Delete(nodes, i, i+1)
		} else {
			delete(h.first, claim.value)
		}
	}
	h.withdrawn = nil
}
