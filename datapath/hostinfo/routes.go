package hostinfo

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// A shorter prefix is part of a default route: VPN clients such as OpenVPN install 0.0.0.0/1 and
// 128.0.0.0/1, which would otherwise leave no subnet free.
const minSubnetBits = 8

// Routes returns the destinations in the host's main routing table, sorted by length and address.
// It omits default routes, heddle's own, and prefixes contained in another.
func (h *Host) Routes() ([]netip.Prefix, error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	links, err := c.Links()
	if err != nil {
		return nil, err
	}
	isOurs := map[int32]bool{}
	for _, l := range links {
		isOurs[l.Index] = l.Ours()
	}

	var destinations []netip.Prefix
	routes, err := c.Routes()
	for _, r := range routes {
		dst := r.Prefix.Addr()
		isSubnet := r.Prefix.Bits() >= minSubnetBits && !dst.IsLinkLocalUnicast() && !dst.IsMulticast()
		if isSubnet && r.Table == unix.RT_TABLE_MAIN && r.Kind == unix.RTN_UNICAST && !isOurs[r.Link] {
			destinations = append(destinations, r.Prefix.Masked())
		}
	}
	return widest(destinations), err
}

// widest sorts prefixes by length and address, and omits those contained in another.
func widest(prefixes []netip.Prefix) (kept []netip.Prefix) {
	slices.SortFunc(prefixes, func(a, b netip.Prefix) int {
		return cmp.Or(a.Bits()-b.Bits(), a.Addr().Compare(b.Addr()))
	})
	for _, p := range prefixes {
		if !slices.ContainsFunc(kept, p.Overlaps) {
			kept = append(kept, p)
		}
	}
	return kept
}

// Path is the host's route to an address.
type Path struct {
	Link string
	MTU  int // path MTU known to the host, or 0 for the link's MTU
}

// PathTo looks up the host's route to an address.
func (h *Host) PathTo(addr netip.Addr) (path Path, err error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return path, err
	}
	defer c.Close()

	route, err := c.RouteTo(addr)
	if err != nil {
		return path, fmt.Errorf("failed to look up the route to %s: %w", addr, err)
	}

	links, err := c.Links()
	for _, l := range links {
		if l.Index == route.Link {
			path = Path{Link: l.Name, MTU: route.MTU}
		}
	}
	return path, err
}
