package overlay

import (
	"net/netip"
	"slices"
)

// PrivatePath is the private address of a peer behind 1:1 NAT, at which the peer has proven its
// identity to this node. Versions below feature level 11 store it.
type PrivatePath struct {
	Addr netip.Addr `json:"addr"`
	// InUse is set if traffic is sent to Addr, because the peer's advertised address is unreachable.
	InUse bool `json:"inUse,omitempty"`
}

// notPublic are the unicast ranges, besides the private ones, that the Internet does not route.
var notPublic = []netip.Prefix{
	netip.MustParsePrefix("100.64.0.0/10"), // carrier-grade NAT and Tailscale, RFC 6598
	netip.MustParsePrefix("198.18.0.0/15"), // benchmarking, RFC 2544
	netip.MustParsePrefix("240.0.0.0/4"),   // reserved, RFC 1112
}

// IsPublic reports whether a is an Internet address. The documentation ranges count as public,
// because they stand for such addresses.
func IsPublic(a netip.Addr) bool {
	a = a.Unmap()
	return a.IsGlobalUnicast() && !a.IsPrivate() &&
		!slices.ContainsFunc(notPublic, func(p netip.Prefix) bool { return p.Contains(a) })
}
