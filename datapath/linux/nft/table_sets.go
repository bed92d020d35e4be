package nft

import (
	"hash/fnv"
	"iter"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// dynamic are the flags of a set that packets fill.
const dynamic = unix.NFT_SET_TIMEOUT | unix.NFT_SET_EVAL

// namedSet is the type of a set. data is zero unless it is a map.
type namedSet struct {
	key, data nftables.SetDatatype
	flags     uint32 // with NFT_SET_TIMEOUT, the elements are neither written nor compared
	timeout   time.Duration
	size      uint32

	typeofKey, typeofData typeofExpr // for nft(8); usually nil

	counts  bool   // each element counts the packets that match it
	comment string // for nft(8), and for earlier releases
	// holdsLimits means that each element has a copy of a rule's rate limit. Such a set is emptied
	// when the rules change; others keep the elements that packets have added.
	holdsLimits bool
}

// sameType reports whether the kernel can keep one set in place of the other.
func (s namedSet) sameType(o namedSet) bool {
	return s.key.GetNFTMagic() == o.key.GetNFTMagic() && s.key.Bytes == o.key.Bytes &&
		s.data.GetNFTMagic() == o.data.GetNFTMagic() &&
		s.flags == o.flags && s.timeout == o.timeout && s.size == o.size
}

// namedElement is an element of a set. A map element has either data or a chain.
type namedElement struct {
	set, key, data, chain string
	end                   bool // it ends an interval
}

// checksum returns the element's part of a table's checksum. The parts are added, because the
// kernel lists elements in no particular order.
func (e namedElement) checksum() uint64 {
	h := fnv.New64a()
	for _, field := range [...]string{e.set, e.key, e.data, e.chain} {
		h.Write([]byte(field))
	}

	// FNV is nearly linear in its last bytes, so two changes could cancel out in the sum.
	sum := h.Sum64()
	return (sum ^ sum>>32) * (sum | 1)
}

// elementGroup holds elements that are added and removed together: one element, those of one
// published port, or all of an interval set. It is immutable, so that consecutive versions of a table
// can share it.
type elementGroup struct {
	elements []namedElement
	checksum uint64
	port     datapath.PortForward // the port that the elements were computed from, if any
}

func newGroup(elements ...namedElement) *elementGroup {
	g := &elementGroup{elements: elements}
	for _, e := range elements {
		g.checksum += e.checksum()
	}
	return g
}

// checksum returns the checksum of the elements in all named sets.
func (t *table) checksum() (sum uint64) {
	for _, g := range t.groups {
		sum += g.checksum
	}
	return sum
}

// put adds an element to a named set, unless the set already has its key.
func (t *table) put(set string, typ namedSet, key, data []byte) {
	if id := set + string(key); t.groups[id] == nil {
		t.named[set] = typ
		t.groups[id] = newGroup(namedElement{set: set, key: string(key), data: string(data)})
	}
}

func (t *table) hasSet(name string) bool {
	_, has := t.named[name]
	return has
}

// elementsNotIn yields the elements that other lacks. An element has the same position in every
// version of its group.
func (t *table) elementsNotIn(other map[string]*elementGroup) iter.Seq[namedElement] {
	return func(yield func(namedElement) bool) {
		for id, g := range t.groups {
			o := other[id]
			if o != nil && o.checksum == g.checksum { // the kernel lists intervals in another order
				continue
			}
			for i, e := range g.elements {
				isShared := o != nil && i < len(o.elements) && o.elements[i] == e
				if !isShared && !yield(e) {
					return
				}
			}
		}
	}
}

// anonymousSet is a constant set or map that belongs to one rule.
type anonymousSet struct {
	typ      namedSet
	elements []setElement
}

func (s anonymousSet) name() string {
	if s.typ.data == (nftables.SetDatatype{}) {
		return "__set%d" // the kernel fills in the number
	}
	return "__map%d"
}

// addAnonymous adds an anonymous set, and returns an expression that matches if register 1 is in it.
// For a map, the expression replaces the key with its value.
func (t *table) addAnonymous(typ namedSet, elements []setElement) *expr.Lookup {
	set := anonymousSet{typ, elements}
	t.anonymous = append(t.anonymous, set)

	lookup := &expr.Lookup{SourceRegister: 1, SetID: uint32(len(t.anonymous)), SetName: set.name()}
	if typ.data != (nftables.SetDatatype{}) {
		lookup.DestRegister, lookup.IsDestRegSet = 1, true
	}
	return lookup
}
