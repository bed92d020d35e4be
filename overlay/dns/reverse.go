package dns

import (
	"net/netip"
	"strconv"
	"strings"
)

// parseReverse returns the address for a name in in-addr.arpa (RFC 1035, section 3.5) or ip6.arpa
// (RFC 3596, section 2.5). The name is in lower case, without the trailing dot.
func parseReverse(name string) (netip.Addr, bool) {
	if digits, ok := strings.CutSuffix(name, ".in-addr.arpa"); ok {
		return parseReverse4(digits)
	}
	digits, ok := strings.CutSuffix(name, ".ip6.arpa")
	if !ok || len(digits) != 63 {
		return netip.Addr{}, false
	}
	var b [16]byte
	for i := range 32 {
		n := strings.IndexByte("0123456789abcdef", digits[2*i])
		if n < 0 || i < 31 && digits[2*i+1] != '.' {
			return netip.Addr{}, false
		}
		b[15-i/2] |= byte(n) << (i % 2 * 4)
	}
	return netip.AddrFrom16(b), true
}

func parseReverse4(digits string) (netip.Addr, bool) {
	parts := strings.Split(digits, ".")
	if len(parts) != 4 {
		return netip.Addr{}, false
	}
	var b [4]byte
	for i, p := range parts {
		n, err := strconv.ParseUint(p, 10, 8)
		if err != nil || len(p) > 1 && p[0] == '0' {
			return netip.Addr{}, false
		}
		b[3-i] = byte(n)
	}
	return netip.AddrFrom4(b), true
}

// parseReversePrefix is like parseReverse for a partial name, and returns the prefix that it
// covers.
func parseReversePrefix(name string) (netip.Prefix, bool) {
	for zone, labels := range map[string]int{".in-addr.arpa": 4, ".ip6.arpa": 32} {
		digits, in := strings.CutSuffix(name, zone)
		if missing := labels - 1 - strings.Count(digits, "."); in && missing > 0 {
			ip, ok := parseReverse(strings.Repeat("0.", missing) + name)
			return netip.PrefixFrom(ip, ip.BitLen()/labels*(labels-missing)), ok
		}
	}
	return netip.Prefix{}, false
}
