//go:build linux

package hostinfo

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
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
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	links, err := c.Links()
	if err != nil {
		return nil, err
	}
	names := map[int32]string{}
	isOurs := map[int32]bool{}
	for _, l := range links {
		names[l.Index] = l.Name
		isOurs[l.Index] = l.Ours()
	}

	routes, err := c.Routes()
	for _, r := range routes {
		local := r.Kind == unix.RTN_LOCAL
		if !local && r.Kind != unix.RTN_UNICAST || r.Ours() || isOurs[r.Link] {
			continue
		}
		if r.Prefix.Bits() >= minSubnetBits && r.Prefix.Overlaps(with) {
			overlaps = append(overlaps, Overlap{Prefix: r.Prefix, Local: local, Link: names[r.Link], Table: r.Table})
		}
	}
	return overlaps, err
}
