package nft

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// sourceInSet adds a set of the prefixes of one family to the table, and returns a match for sources
// in it. It returns nil if there are no such prefixes.
func (t *table) sourceInSet(f inetFamily, all []netip.Prefix) []expr.Any {
	all = slices.DeleteFunc(slices.Clone(all), func(p netip.Prefix) bool {
		return p.Addr().Is4() != f.is4()
	})
	if len(all) == 0 {
		return nil
	}
	set := &nftables.Set{
		ID: uint32(len(t.sets) + 1), Name: "__set%d", Anonymous: true, Constant: true,
		Interval: true, KeyType: f.addrType(),
	}
	t.sets = append(t.sets, tableSet{set, intervals(all)})
	return append(familyIs(f.proto),
		&expr.Payload{DestRegister: 1, Base: atNetwork, Offset: f.dstOffset - f.addrLen, Len: f.addrLen},
		&expr.Lookup{SourceRegister: 1, SetID: set.ID, SetName: set.Name})
}

// intervals encodes prefixes of one family as the elements of an interval set: the first address of
// each, and the address after its last. Adjacent prefixes are merged.
func intervals(all []netip.Prefix) (out []nftables.SetElement) {
	slices.SortFunc(all, func(a, b netip.Prefix) int {
		return cmp.Or(a.Addr().Compare(b.Addr()), a.Bits()-b.Bits())
	})
	var last netip.Prefix
	var end netip.Addr
	for _, p := range all {
		if last.Overlaps(p) { // the shorter prefix sorts first
			continue
		}
		if p.Addr() != end {
			out = append(out, nftables.SetElement{Key: p.Addr().AsSlice()})
		} else {
			out = out[:len(out)-1]
		}
		last = p
		if end = addrAfter(p); !end.IsValid() { // p ends at the highest address
			break
		}
		out = append(out, nftables.SetElement{Key: end.AsSlice(), IntervalEnd: true})
	}
	return out
}

// addrAfter returns the first address after a prefix.
func addrAfter(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	last, _ := netip.AddrFromSlice(b)
	return last.Next()
}
