//go:build linux

package hostinfo

import (
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// ForeignRoute is a route that another program has added to one of heddle's links.
type ForeignRoute struct {
	Prefix netip.Prefix
	Link   string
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
			all = append(all, ForeignRoute{Prefix: r.Prefix, Link: link.Name})
		}
	}
	return slices.Compact(all), err
}
