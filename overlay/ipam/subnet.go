package ipam

import (
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

// NextSubnet returns the lowest prefix of the given family and length that overlaps neither used
// nor avoid, from the first pool that has one. Pools smaller than the prefix are skipped. Default
// routes in avoid (/0 and /1) are ignored, because they cover everything.
func NextSubnet(
	pools []netip.Prefix, v4 bool, length int, used *Set, avoid []netip.Prefix,
) (netip.Prefix, bool) {
	for _, pool := range pools {
		if pool.Addr().Is4() != v4 || pool.Bits() > length {
			continue
		}

		candidate := netip.PrefixFrom(pool.Masked().Addr(), length)
		for candidate.IsValid() && pool.Contains(candidate.Addr()) {
			last, conflicts := conflictEnd(candidate, used, avoid)
			if !conflicts {
				return candidate, true
			}
			candidate = prefixAfter(last, length)
		}
	}
	return netip.Prefix{}, false
}

// conflictEnd returns the last address of a range that overlaps the candidate, if there is one.
func conflictEnd(candidate netip.Prefix, used *Set, avoid []netip.Prefix) (netip.Addr, bool) {
	if r, ok := used.overlap(PrefixRange(candidate)); ok {
		return r.Last, true
	}
	for _, p := range avoid {
		if p.Bits() > 1 && p.Overlaps(candidate) {
			return overlay.LastAddr(p), true
		}
	}
	return netip.Addr{}, false
}

// prefixAfter returns the first prefix of the given length that starts after a, or the zero Prefix if
// there is none.
func prefixAfter(a netip.Addr, length int) netip.Prefix {
	p, err := a.Prefix(length)
	if err != nil {
		return netip.Prefix{}
	}
	if next := overlay.LastAddr(p).Next(); next.IsValid() {
		return netip.PrefixFrom(next, length)
	}
	return netip.Prefix{}
}

// Gateway returns the lowest usable address of the subnet that is not an auxiliary address.
func Gateway(s overlay.Subnet) netip.Addr {
	s.Gateway, s.Range = netip.Addr{}, netip.Prefix{}
	lowest := Reserved(s).Lowest(PrefixRange(s.Prefix), 1)
	if len(lowest) == 0 {
		return netip.Addr{}
	}
	return lowest[0].First
}

// Reserved returns the addresses of the subnet that are never leased: the first one (the network
// address, or the subnet-router anycast address of RFC 4291), the IPv4 broadcast address, the
// gateway and the auxiliary addresses.
func Reserved(s overlay.Subnet) *Set {
	set := &Set{}
	all := PrefixRange(s.Prefix)
	set.Add(single(all.First))
	if all.Last.Is4() {
		set.Add(single(all.Last))
	}
	if s.Gateway.IsValid() {
		set.Add(single(s.Gateway))
	}
	for _, a := range s.Aux {
		set.Add(single(a))
	}
	return set
}

// Leasable returns the part of the subnet that leases are allocated from.
func Leasable(s overlay.Subnet) Range {
	if s.Range.IsValid() {
		return PrefixRange(s.Range)
	}
	return PrefixRange(s.Prefix)
}

// UpperHalf returns the upper half of a prefix.
func UpperHalf(p netip.Prefix) netip.Prefix {
	return netip.PrefixFrom(PrefixRange(p).Last, p.Bits()+1).Masked()
}

// GrantSize returns how many addresses of one family a node is granted at a time. That is an eighth
// of the free addresses, but at least 1, and at most 8 or a quarter of what the node holds,
// whichever is more. The quarter keeps the list of grants short on a node with many endpoints.
func GrantSize(free, leased uint64) uint64 {
	return max(1, min(free/8, max(8, leased/4)))
}

// Pick returns up to n of the lowest addresses that are not in used, taking the subnets in order.
// The subnets must be of one family, and used must include their reserved addresses.
func Pick(subnets []overlay.Subnet, used *Set, n uint64) []Range {
	var out []Range
	for _, s := range subnets {
		for _, r := range used.Lowest(Leasable(s), n) {
			out = append(out, r)
			n -= r.Len()
		}
	}
	return out
}

// Free returns the number of addresses that Pick could return, capped at math.MaxUint64.
func Free(subnets []overlay.Subnet, used *Set) uint64 {
	var n uint64
	for _, s := range subnets {
		n = addCapped(n, used.Free(Leasable(s)))
	}
	return n
}
