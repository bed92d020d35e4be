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
	return Range{p.Masked().Addr(), overlay.LastAddr(p)}
}

// Len returns the number of addresses, capped at math.MaxUint64.
func (r Range) Len() uint64 {
	a, b := r.First.As16(), r.Last.As16()
	lo, borrow := bits.Sub64(binary.BigEndian.Uint64(b[8:]), binary.BigEndian.Uint64(a[8:]), 0)
	hi, _ := bits.Sub64(binary.BigEndian.Uint64(b[:8]), binary.BigEndian.Uint64(a[:8]), borrow)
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
	b := r.First.As16()
	lo, carry := bits.Add64(binary.BigEndian.Uint64(b[8:]), n-1, 0)
	binary.BigEndian.PutUint64(b[8:], lo)
	binary.BigEndian.PutUint64(b[:8], binary.BigEndian.Uint64(b[:8])+carry)
	last := netip.AddrFrom16(b)
	if r.First.Is4() {
		last = last.Unmap()
	}
	return Range{r.First, last}
}

func (r Range) overlaps(o Range) bool {
	return r.First.BitLen() == o.First.BitLen() && r.First.Compare(o.Last) <= 0 &&
		o.First.Compare(r.Last) <= 0
}

// Set is a set of addresses of both families. The zero value is empty. It is not safe for
// concurrent use.
type Set struct {
	ranges []Range // sorted; they neither overlap nor touch
}

// Clone returns an independent copy of the set.
func (s *Set) Clone() *Set { return &Set{slices.Clone(s.ranges)} }

// after returns the index of the first range that ends at or after a.
func (s *Set) after(a netip.Addr) int {
	i, _ := slices.BinarySearchFunc(s.ranges, a, func(r Range, a netip.Addr) int {
		return r.Last.Compare(a)
	})
	return i
}

// Has reports whether the address is in the set.
func (s *Set) Has(a netip.Addr) bool {
	_, ok := s.overlap(Range{a, a})
	return ok
}

// overlap returns the lowest range of the set that overlaps r.
func (s *Set) overlap(r Range) (Range, bool) {
	if i := s.after(r.First); i < len(s.ranges) && s.ranges[i].overlaps(r) {
		return s.ranges[i], true
	}
	return Range{}, false
}

// Add adds a range to the set.
func (s *Set) Add(r Range) {
	from := r.First
	if p := from.Prev(); p.IsValid() {
		from = p // merge with a range that ends just before r
	}
	i := s.after(from)
	j := i
	for ; j < len(s.ranges); j++ {
		o := s.ranges[j]
		if !o.overlaps(r) && o.Last.Next() != r.First && r.Last.Next() != o.First {
			break
		}
		if o.First.Less(r.First) {
			r.First = o.First
		}
		if r.Last.Less(o.Last) {
			r.Last = o.Last
		}
	}
	s.ranges = slices.Replace(s.ranges, i, j, r)
}

// Remove removes a range from the set.
func (s *Set) Remove(r Range) {
	i := s.after(r.First)
	j := i
	var rest []Range
	for ; j < len(s.ranges) && s.ranges[j].overlaps(r); j++ {
		if o := s.ranges[j]; o.First.Less(r.First) {
			rest = append(rest, Range{o.First, r.First.Prev()})
		}
		if o := s.ranges[j]; r.Last.Less(o.Last) {
			rest = append(rest, Range{r.Last.Next(), o.Last})
		}
	}
	s.ranges = slices.Replace(s.ranges, i, j, rest...)
}

// gaps calls f for each subrange of in that is not in the set, lowest first, until f returns false.
func (s *Set) gaps(in Range, f func(Range) bool) {
	for i := s.after(in.First); ; i++ {
		if i == len(s.ranges) || !s.ranges[i].overlaps(in) {
			f(in)
			return
		}
		o := s.ranges[i]
		if in.First.Less(o.First) && !f(Range{in.First, o.First.Prev()}) {
			return
		}
		if !o.Last.Less(in.Last) {
			return
		}
		in.First = o.Last.Next()
	}
}

// Free returns the number of addresses of in that are not in the set, capped at math.MaxUint64.
func (s *Set) Free(in Range) uint64 {
	var n uint64
	s.gaps(in, func(r Range) bool {
		sum, carry := bits.Add64(n, r.Len(), 0)
		if n = sum; carry > 0 {
			n = math.MaxUint64
		}
		return n < math.MaxUint64
	})
	return n
}

// Lowest returns up to n of the lowest addresses of in that are not in the set.
func (s *Set) Lowest(in Range, n uint64) []Range {
	var out []Range
	if n == 0 {
		return nil
	}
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
	if r, taken := s.overlap(Range{a, a}); taken {
		a = r.First.Prev()
	}
	return a, a.IsValid() && !a.Less(in.First)
}

// Ranges returns the set as sorted ranges that neither overlap nor touch. The caller must not
// modify them.
func (s *Set) Ranges() []Range { return s.ranges }
