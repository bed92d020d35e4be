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
	if digits, ok := strings.CutSuffix(name, ".ip6.arpa"); ok {
		return parseReverse6(digits)
	}
	return netip.Addr{}, false
}

// parseReverse6 parses 32 hexadecimal digits that are separated by dots, least significant first.
func parseReverse6(digits string) (netip.Addr, bool) {
	const nibbles = 32
	if len(digits) != 2*nibbles-1 {
		return netip.Addr{}, false
	}

	var b [16]byte
	for i := range nibbles {
		nibble := strings.IndexByte("0123456789abcdef", digits[2*i])
		isLabelEnd := i == nibbles-1 || digits[2*i+1] == '.'
		if nibble < 0 || !isLabelEnd {
			return netip.Addr{}, false
		}
		b[15-i/2] |= byte(nibble) << (i % 2 * 4)
	}
	return netip.AddrFrom16(b), true
}

// parseReverse4 parses four decimal octets that are separated by dots, least significant first.
func parseReverse4(digits string) (netip.Addr, bool) {
	parts := strings.Split(digits, ".")
	if len(parts) != 4 {
		return netip.Addr{}, false
	}

	var b [4]byte
	for i, part := range parts {
		n, err := strconv.ParseUint(part, 10, 8)
		hasLeadingZero := len(part) > 1 && part[0] == '0'
		if err != nil || hasLeadingZero {
			return netip.Addr{}, false
		}
		b[3-i] = byte(n)
	}
	return netip.AddrFrom4(b), true
}

// parseReversePrefix is like parseReverse for a partial name, and returns the prefix that it
// covers.
func parseReversePrefix(name string) (netip.Prefix, bool) {
	for suffix, fullLabels := range map[string]int{".in-addr.arpa": 4, ".ip6.arpa": 32} {
		digits, hasSuffix := strings.CutSuffix(name, suffix)
		labels := strings.Count(digits, ".") + 1
		if !hasSuffix || labels >= fullLabels {
			continue
		}

		ip, ok := parseReverse(strings.Repeat("0.", fullLabels-labels) + name)
		bitsPerLabel := ip.BitLen() / fullLabels
		return netip.PrefixFrom(ip, labels*bitsPerLabel), ok
	}
	return netip.Prefix{}, false
}
