package nft

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// comesFrom matches packets from any of the prefixes of a family, by a set of the table's; nil
// where there is none.
func (t *table) comesFrom(f inetFamily, all []netip.Prefix) []expr.Any {
	all = slices.DeleteFunc(slices.Clone(all), func(p netip.Prefix) bool {
		return p.Addr().Is4() != f.is4()
	})
	if len(all) == 0 {
		return nil
	}
	set := &nftables.Set{
		ID: uint32(len(t.sets) + 1), Name: "__set%d", Anonymous: true, Constant: true,
		Interval: true, KeyType: f.address(),
	}
	t.sets = append(t.sets, filled{set, intervals(all)})
	return append(proto(f.proto),
		&expr.Payload{DestRegister: 1, Base: atNetwork, Offset: f.at - f.bytes, Len: f.bytes},
		&expr.Lookup{SourceRegister: 1, SetID: set.ID, SetName: set.Name})
}

// intervals are the elements of prefixes of one family: each begins one, and what follows it ends
// it. Two that touch are one.
func intervals(all []netip.Prefix) (out []nftables.SetElement) {
	slices.SortFunc(all, func(a, b netip.Prefix) int {
		return cmp.Or(a.Addr().Compare(b.Addr()), a.Bits()-b.Bits())
	})
	var last netip.Prefix
	var end netip.Addr
	for _, p := range all {
		if last.Overlaps(p) { // the shorter of two begins first
			continue
		}
		if p.Addr() != end {
			out = append(out, nftables.SetElement{Key: p.Addr().AsSlice()})
		} else {
			out = out[:len(out)-1]
		}
		last = p
		if end = behind(p); !end.IsValid() { // it has the last of all addresses
			break
		}
		out = append(out, nftables.SetElement{Key: end.AsSlice(), IntervalEnd: true})
	}
	return out
}

// behind is the first address that follows a prefix.
func behind(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	last, _ := netip.AddrFromSlice(b)
	return last.Next()
}
