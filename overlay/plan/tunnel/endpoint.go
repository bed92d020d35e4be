package tunnel

import (
	"cmp"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// NeedsPath reports whether a peer's endpoints are found by probing: either node is NATed, or the route
// between them is indirect.
func NeedsPath(self, peer overlay.NodeRecord, use pair.Use) bool {
	return self.NATed() || peer.NATed() || use.Indirect
}

// DirectEndpoint returns the endpoint of a device of a peer that needs no path.
func DirectEndpoint(peer overlay.NodeRecord, use pair.Use, device int) netip.AddrPort {
	return netip.AddrPortFrom(cmp.Or(use.Tunnel, peer.DataPath()), peer.WireGuard.Tunnels[device].Port)
}
