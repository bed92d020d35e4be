package plan

import (
	"encoding/binary"
	"net/netip"
)

// familyIndex returns the index of a's family in an array of IPv4 and IPv6 values.
func familyIndex(a netip.Addr) int { return boolToInt(a.Is6()) }

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// hostPrefix returns the prefix that contains only a.
func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// defaultPrefix returns the prefix that contains every address of a's family.
func defaultPrefix(a netip.Addr) netip.Prefix {
	if a.Is4() {
		return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	}
	return netip.PrefixFrom(netip.IPv6Unspecified(), 0)
}

// unspecifiedAddr returns the unspecified address of a's family.
func unspecifiedAddr(a netip.Addr) netip.Addr { return defaultPrefix(a).Addr() }

// nthAddr returns the nth address of a pool.
func nthAddr(pool netip.Prefix, n int) netip.Addr {
	b := pool.Addr().As16()
	binary.BigEndian.PutUint32(b[12:], binary.BigEndian.Uint32(b[12:])+uint32(n))
	a := netip.AddrFrom16(b)
	if pool.Addr().Is4() {
		a = a.Unmap()
	}
	return a
}
