package conflicts

import (
	"cmp"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// holders remembers which node had each thing first that several say they have. A node keeps it for
// as long as it says so. What nodes say is taken in change by change. The zero value is nothing to
// have.
type holders[K comparable] struct {
	first  map[K]holder
	rivals map[K][]overlay.NodeID // all that say they have it, where it was said more than once
	gone   []dispute[K]           // what was taken back since settle, of late
	turn   uint32                 // counts the calls of settle
}

// holder is a node that has something since a turn.
type holder struct {
	node  overlay.NodeID
	since uint32
}

// dispute is a node's claim to what another had first.
type dispute[K comparable] struct {
	what        K
	first, late overlay.NodeID
}

// add notes that a node says it has something.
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

// remove notes that a node takes back what it said once. It counts from settle on: the node may say
// it again before.
func (h *holders[K]) remove(what K, node overlay.NodeID) {
	var nothing K
	if what != nothing {
		h.gone = append(h.gone, dispute[K]{what: what, late: node})
	}
}

// has says whether any node has something.
func (h *holders[K]) has(what K) bool {
	_, held := h.first[what]
	return held
}

// settle returns what others had first. Where two come at once, as after a restart, the one with
// the lower number is first: it joined before the other.
func (h *holders[K]) settle(number func(overlay.NodeID) uint32) (late []dispute[K]) {
	for _, g := range h.gone {
		if all := h.rivals[g.what]; len(all) > 0 {
			i := slices.Index(all, g.late)
			h.rivals[g.what] = slices.Delete(all, i, i+1)
		} else {
			delete(h.first, g.what)
		}
	}
	h.gone = nil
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
