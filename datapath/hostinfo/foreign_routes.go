//go:build linux

package hostinfo

import (
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// ForeignRoute is a route that another program has added.
type ForeignRoute struct {
	Prefix netip.Prefix
	Link   string
	Table  uint32
}

// LinkLocalRoutes returns the routes through the uplinks that a DHCP client adds when it finds no server:
// those that cover all of 169.254.0.0/16, including a default route (RFC 3927, section 2.6.2).
func (h *Host) LinkLocalRoutes(uplinks string) (all []ForeignRoute, err error) {
	linkLocal := netip.MustParsePrefix("169.254.0.0/16")
	routes, links, err := h.routesWithLinks()
	for _, r := range routes {
		link := links[r.Link]
		covers := r.Prefix.Overlaps(linkLocal) && r.Prefix.Bits() <= linkLocal.Bits()
		if covers && r.Table == unix.RT_TABLE_MAIN && strings.HasPrefix(link.Name, uplinks) {
			all = append(all, ForeignRoute{Prefix: r.Prefix, Link: link.Name, Table: r.Table})
		}
	}
	return slices.Compact(all), err
}

// RoutesOfOthers returns the unicast routes through other links than heddle's. It reads every table,
// because VPNs such as Tailscale have their own.
func (h *Host) RoutesOfOthers() (all []ForeignRoute, err error) {
	routes, links, err := h.routesWithLinks()
	for _, r := range routes {
		if link, known := links[r.Link]; known && r.Kind == unix.RTN_UNICAST && !r.Ours() && !link.Ours() {
			all = append(all, ForeignRoute{Prefix: r.Prefix, Link: link.Name, Table: r.Table})
		}
	}
	return all, err
}
