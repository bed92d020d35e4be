package hostinfo

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// A shorter prefix is part of a default route: VPN clients such as OpenVPN install 0.0.0.0/1 and
// 128.0.0.0/1, which would otherwise leave no subnet free.
const minSubnetBits = 8

// Routes returns the destinations in the host's main routing table, sorted by length and address.
// It omits default routes, heddle's own, and prefixes contained in another.
func (h *Host) Routes() ([]netip.Prefix, error) {
	var destinations []netip.Prefix
	routes, links, err := h.routesWithLinks()
	for _, r := range routes {
		link := links[r.Link]
		dst := r.Prefix.Addr()
		isSubnet := r.Prefix.Bits() >= minSubnetBits && !dst.IsLinkLocalUnicast() && !dst.IsMulticast()
		if isSubnet && r.Table == unix.RT_TABLE_MAIN && r.Kind == unix.RTN_UNICAST && !link.Ours() {
			destinations = append(destinations, r.Prefix.Masked())
		}
	}
	return widest(destinations), err
}

// routesWithLinks returns the routes in all of the host's tables, and its links by index.
func (h *Host) routesWithLinks() ([]rtnl.Route, map[int32]rtnl.Link, error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, nil, err
	}
	defer c.Close()

	links, err := c.Links()
	if err != nil {
		return nil, nil, err
	}
	byIndex := map[int32]rtnl.Link{}
	for _, l := range links {
		byIndex[l.Index] = l
	}

	routes, err := c.Routes()
	return routes, byIndex, err
}

// widest sorts prefixes by length and address, and omits those contained in another.
func widest(prefixes []netip.Prefix) (kept []netip.Prefix) {
	slices.SortFunc(prefixes, func(a, b netip.Prefix) int { // each is then followed by those that it contains
		return cmp.Or(a.Addr().Compare(b.Addr()), a.Bits()-b.Bits())
	})
	for _, p := range prefixes {
		if len(kept) == 0 || !kept[len(kept)-1].Overlaps(p) {
			kept = append(kept, p)
		}
	}

	slices.SortFunc(kept, func(a, b netip.Prefix) int {
		return cmp.Or(a.Bits()-b.Bits(), a.Addr().Compare(b.Addr()))
	})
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
