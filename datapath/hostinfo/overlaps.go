//go:build linux

package hostinfo

import (
	"net/netip"

	"golang.org/x/sys/unix"
)

// Overlap is an address or a route of the host that overlaps some range.
type Overlap struct {
	Prefix netip.Prefix
	Local  bool // Prefix is the host's own address
	Link   string
	Table  uint32
}

// Overlaps returns the host's addresses and its unicast routes, in any table, that overlap a range.
// It leaves out heddle's own, and routes as wide as a VPN's split default route.
func (h *Host) Overlaps(with netip.Prefix) (overlaps []Overlap, err error) {
	routes, links, err := h.routesWithLinks()
	for _, r := range routes {
		link := links[r.Link]
		local := r.Kind == unix.RTN_LOCAL
		if !local && r.Kind != unix.RTN_UNICAST || r.Ours() || link.Ours() {
			continue
		}
		if r.Prefix.Bits() >= minSubnetBits && r.Prefix.Overlaps(with) {
			overlaps = append(overlaps, Overlap{Prefix: r.Prefix, Local: local, Link: link.Name, Table: r.Table})
		}
	}
	return overlaps, err
}
