package nft

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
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

	typ := namedSet{key: f.addrType(), flags: unix.NFT_SET_INTERVAL}
	return append(familyIs(f.proto), f.loadSourceAddr(), t.addAnonymous(typ, intervals(all)))
}

// intervals encodes prefixes of one family as the elements of an interval set: the first address of
// each, and the address after its last. Adjacent prefixes are merged.
func intervals(all []netip.Prefix) (out []setElement) {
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
			out = append(out, setElement{key: p.Addr().AsSlice()})
		} else {
			out = out[:len(out)-1]
		}
		last = p
		end = lastAddr(p).Next()
		if !end.IsValid() { // p ends at the highest address
			break
		}
		out = append(out, setElement{key: end.AsSlice(), end: true})
	}
	return out
}
