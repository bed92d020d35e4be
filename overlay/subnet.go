package overlay

import "net/netip"

// Subnet is one IP subnet of a network.
type Subnet struct {
	Prefix  netip.Prefix `json:"prefix"`
	Gateway netip.Addr   `json:"gateway"` // anycast address on every participant's bridge
	// Range is the part of Prefix that leases are allocated from. The default is all of it.
	Range netip.Prefix          `json:"range,omitzero"`
	Aux   map[string]netip.Addr `json:"aux,omitempty"` // addresses that are never leased
}

// Validate checks the subnet, its gateway, its range and its auxiliary addresses.
func (s Subnet) Validate() error {
	p := s.Prefix
	if !p.IsValid() || p.Addr().Is4In6() {
		return Errorf(Invalid, "invalid subnet: use the form 10.20.0.0/16 or fd00:20::/64")
	}
	if p.Masked() != p {
		return Errorf(Invalid, "invalid subnet %s: it has host bits set; use %s", p, p.Masked())
	}

	addr := p.Addr()
	tooSmall := addr.BitLen()-p.Bits() < 2
	tooLarge := (addr.Is4() && p.Bits() < 8) || (addr.Is6() && p.Bits() < 16)
	if tooSmall || tooLarge {
		return Errorf(Invalid,
			"subnet %s is too small or too large; use /8 to /30 for IPv4, or /16 to /126 for IPv6", p)
	}
	if addr.IsMulticast() || addr.IsLoopback() || addr.IsLinkLocalUnicast() || addr.IsUnspecified() {
		return Errorf(Invalid,
			"subnet %s is reserved for other uses; use a private subnet such as 10.20.0.0/16", p)
	}

	if s.Gateway.IsValid() && !isUsableAddr(p, s.Gateway) {
		return Errorf(Invalid, "invalid gateway %s: not a usable address in subnet %s", s.Gateway, p)
	}
	if s.Range.IsValid() && (s.Range.Bits() < p.Bits() || !p.Contains(s.Range.Addr())) {
		return Errorf(Invalid, "invalid ip-range %s: not inside subnet %s", s.Range, p)
	}
	for name, a := range s.Aux {
		if !isUsableAddr(p, a) {
			return Errorf(Invalid, "invalid aux-address %s=%s: not a usable address in subnet %s", name, a, p)
		}
	}
	return nil
}

// isUsableAddr reports whether a is a host address in p. That excludes the first address (the network
// address, or the subnet-router anycast address of RFC 4291) and the IPv4 broadcast address.
func isUsableAddr(p netip.Prefix, a netip.Addr) bool {
	return p.Contains(a) && a != p.Masked().Addr() && (a.Is6() || a != LastAddr(p))
}

// isUnicastAddr reports whether a is a global unicast address in its plain form: not IPv4-mapped, and
// without a zone.
func isUnicastAddr(a netip.Addr) bool { return a.IsGlobalUnicast() && !a.Is4In6() && a.Zone() == "" }

// LastAddr returns the highest address of the prefix.
func LastAddr(p netip.Prefix) netip.Addr {
	b := p.Masked().Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 1 << (7 - i%8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}

// ParsePrefix parses a subnet. option names the flag in errors.
func ParsePrefix(option, s string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(s)
	if err != nil {
		return netip.Prefix{}, Errorf(Invalid,
			"invalid %s %q: use a subnet such as 10.20.0.0/16 or fd00:20::/64", option, s)
	}
	return p, nil
}

// ParseAddr parses an IP address without a zone. option names the flag in errors.
func ParseAddr(option, s string) (netip.Addr, error) {
	a, err := netip.ParseAddr(s)
	if err != nil || a.Zone() != "" {
		return netip.Addr{}, Errorf(Invalid,
			"invalid %s %q: use an IP address such as 10.20.0.5 or fd00:20::5", option, s)
	}
	return a.Unmap(), nil
}
