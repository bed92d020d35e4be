package ipam

import (
	"encoding/binary"
	"math"
	"math/bits"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Range is an inclusive range of addresses of one family.
type Range struct{ First, Last netip.Addr }

// PrefixRange returns the range of addresses that p covers.
func PrefixRange(p netip.Prefix) Range {
	return Range{First: p.Masked().Addr(), Last: overlay.LastAddr(p)}
}

// single returns the range that has only the address a.
func single(a netip.Addr) Range {
	return Range{First: a, Last: a}
}

// Len returns the number of addresses, capped at math.MaxUint64.
func (r Range) Len() uint64 {
	first, last := r.First.As16(), r.Last.As16()
	lo, borrow := bits.Sub64(binary.BigEndian.Uint64(last[8:]), binary.BigEndian.Uint64(first[8:]), 0)
	hi, _ := bits.Sub64(binary.BigEndian.Uint64(last[:8]), binary.BigEndian.Uint64(first[:8]), borrow)
	if hi > 0 || lo == math.MaxUint64 {
		return math.MaxUint64
	}
	return lo + 1
}

// head returns the first n addresses of the range. n must be at least 1.
func (r Range) head(n uint64) Range {
	if n >= r.Len() {
		return r
	}

	// Add n-1 to the first address, as a 128-bit number.
	b := r.First.As16()
	lo, carry := bits.Add64(binary.BigEndian.Uint64(b[8:]), n-1, 0)
	binary.BigEndian.PutUint64(b[8:], lo)
	binary.BigEndian.PutUint64(b[:8], binary.BigEndian.Uint64(b[:8])+carry)

	last := netip.AddrFrom16(b)
	if r.First.Is4() {
		last = last.Unmap()
	}
	return Range{First: r.First, Last: last}
}

func (r Range) overlaps(o Range) bool {
	return r.First.BitLen() == o.First.BitLen() && r.First.Compare(o.Last) <= 0 &&
		o.First.Compare(r.Last) <= 0
}

// touches reports whether one range starts right after the other.
func (r Range) touches(o Range) bool { return o.Last.Next() == r.First || r.Last.Next() == o.First }

// Set is a set of addresses of both families. The zero value is empty. It is not safe for
// concurrent use.
type Set struct {
	ranges []Range // sorted; they neither overlap nor touch
}

// Clone returns an independent copy of the set.
func (s *Set) Clone() *Set { return &Set{ranges: slices.Clone(s.ranges)} }

// search returns the index of the first range that ends at or after a.
func (s *Set) search(a netip.Addr) int {
	i, _ := slices.BinarySearchFunc(s.ranges, a, func(r Range, a netip.Addr) int {
		return r.Last.Compare(a)
	})
	return i
}

// Has reports whether the address is in the set.
func (s *Set) Has(a netip.Addr) bool {
	_, ok := s.overlap(single(a))
	return ok
}

// overlap returns the lowest range of the set that overlaps r.
func (s *Set) overlap(r Range) (Range, bool) {
	if i := s.search(r.First); i < len(s.ranges) && s.ranges[i].overlaps(r) {
		return s.ranges[i], true
	}
	return Range{}, false
}

// Add adds a range to the set.
func (s *Set) Add(r Range) {
	from := r.First
	if prev := from.Prev(); prev.IsValid() {
		from = prev // merge with a range that ends just before r
	}

	// Widen r to cover the ranges that it overlaps or touches, and replace them with it.
	start := s.search(from)
	end := start
	for ; end < len(s.ranges); end++ {
		other := s.ranges[end]
		if !other.overlaps(r) && !other.touches(r) {
			break
		}
		if other.First.Less(r.First) {
			r.First = other.First
		}
		if r.Last.Less(other.Last) {
			r.Last = other.Last
		}
	}
	s.ranges = slices.Replace(s.ranges, start, end, r)
}

// Remove removes a range from the set.
func (s *Set) Remove(r Range) {
	// Replace the ranges that overlap r with their parts outside it.
	start := s.search(r.First)
	end := start
	var outside []Range
	for ; end < len(s.ranges) && s.ranges[end].overlaps(r); end++ {
		other := s.ranges[end]
		if other.First.Less(r.First) {
			outside = append(outside, Range{First: other.First, Last: r.First.Prev()})
		}
		if r.Last.Less(other.Last) {
			outside = append(outside, Range{First: r.Last.Next(), Last: other.Last})
		}
	}
	s.ranges = slices.Replace(s.ranges, start, end, outside...)
}

// gaps calls yield for each subrange of in that is not in the set, lowest first, until yield returns
// false.
func (s *Set) gaps(in Range, yield func(Range) bool) {
	for i := s.search(in.First); i < len(s.ranges) && s.ranges[i].overlaps(in); i++ {
		used := s.ranges[i]
		if in.First.Less(used.First) && !yield(Range{First: in.First, Last: used.First.Prev()}) {
			return
		}
		if !used.Last.Less(in.Last) {
			return
		}
		in.First = used.Last.Next()
	}
	yield(in)
}

// Free returns the number of addresses of in that are not in the set, capped at math.MaxUint64.
func (s *Set) Free(in Range) uint64 {
	var n uint64
	s.gaps(in, func(r Range) bool {
		n = addCapped(n, r.Len())
		return n < math.MaxUint64
	})
	return n
}

// addCapped returns a+b, capped at math.MaxUint64.
func addCapped(a, b uint64) uint64 {
	sum, carry := bits.Add64(a, b, 0)
	if carry > 0 {
		return math.MaxUint64
	}
	return sum
}

// Lowest returns up to n of the lowest addresses of in that are not in the set.
func (s *Set) Lowest(in Range, n uint64) []Range {
	if n == 0 {
		return nil
	}

	var out []Range
	s.gaps(in, func(r Range) bool {
		r = r.head(n)
		out = append(out, r)
		n -= r.Len()
		return n > 0
	})
	return out
}

// Highest returns the highest address of in that is not in the set.
func (s *Set) Highest(in Range) (netip.Addr, bool) {
	a := in.Last
	if r, used := s.overlap(single(a)); used {
		a = r.First.Prev()
	}
	return a, a.IsValid() && !a.Less(in.First)
}

// Ranges returns the set as sorted ranges that neither overlap nor touch. The caller must not
// modify them.
func (s *Set) Ranges() []Range { return s.ranges }
