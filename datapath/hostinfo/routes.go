package hostinfo

import (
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
	ours := map[int32]bool{}
	for _, l := range links {
		ours[l.Index] = l.Ours()
	}
	var all []netip.Prefix
	routes, err := c.Routes()
	for _, r := range routes {
		dst := r.Prefix.Addr()
		if r.Table == unix.RT_TABLE_MAIN && r.Kind == unix.RTN_UNICAST && !ours[r.Link] &&
			r.Prefix.Bits() >= minSubnetBits &&
			!dst.IsLinkLocalUnicast() && !dst.IsMulticast() {
			all = append(all, r.Prefix.Masked())
		}
	}
	return widest(all), err
}

// widest sorts prefixes by length and address, and omits those contained in another.
func widest(all []netip.Prefix) []netip.Prefix {
	slices.SortFunc(all, func(a, b netip.Prefix) int {
		if a.Bits() != b.Bits() {
			return a.Bits() - b.Bits()
		}
		return a.Addr().Compare(b.Addr())
	})
	var out []netip.Prefix
	for _, p := range all {
		if !slices.ContainsFunc(out, func(o netip.Prefix) bool { return o.Overlaps(p) }) {
			out = append(out, p)
		}
	}
	return out
}

// Path is the host's route to an address.
type Path struct {
	Link string
	MTU  int // path MTU known to the host, or 0 for the link's MTU
}

// PathTo looks up the host's route to an address.
func (h *Host) PathTo(a netip.Addr) (p Path, err error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return p, err
	}
	defer c.Close()
	r, err := c.RouteTo(a)
	if err != nil {
		return p, fmt.Errorf("failed to look up the route to %s: %w", a, err)
	}
	links, err := c.Links()
	for _, l := range links {
		if l.Index == r.Link {
			p = Path{Link: l.Name, MTU: r.MTU}
		}
	}
	return p, err
}
