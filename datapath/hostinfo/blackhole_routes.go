package hostinfo

import (
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// BlackholeRoute is a route that drops packets.
type BlackholeRoute struct {
	Kind   string // blackhole, unreachable or prohibit, as in ip-route(8)
	Prefix netip.Prefix
	Table  uint32
	To     netip.Prefix // the queried prefix that it affects
}

var blackholeKinds = map[byte]string{
	unix.RTN_BLACKHOLE:   "blackhole",
	unix.RTN_UNREACHABLE: "unreachable",
	unix.RTN_PROHIBIT:    "prohibit",
}

// blackholeKind returns the type of the route or rule that dropped a route lookup, or "". The kernel
// reports each type as an error code instead of returning the route.
func blackholeKind(r rtnl.Route, err error) string {
	switch {
	case errors.Is(err, unix.EINVAL):
		r.Kind = unix.RTN_BLACKHOLE
	case errors.Is(err, unix.EHOSTUNREACH):
		r.Kind = unix.RTN_UNREACHABLE
	case errors.Is(err, unix.EACCES):
		r.Kind = unix.RTN_PROHIBIT
	}
	return blackholeKinds[r.Kind]
}

// blackholeRoute returns the most specific route of a type that covers an address, in ip-route(8)
// syntax, or "" if there is none.
func blackholeRoute(routes []rtnl.Route, kind string, a netip.Addr) (route string) {
	longest := -1
	for _, r := range routes {
		if blackholeKinds[r.Kind] != kind || !r.Prefix.Contains(a) || r.Prefix.Bits() <= longest {
			continue
		}

		longest = r.Prefix.Bits()
		route = fmt.Sprint(kind, " ", r.Prefix)
		if r.Table != unix.RT_TABLE_MAIN {
			route += fmt.Sprint(" table ", r.Table)
		}
	}
	return route
}

// BlackholeRoutes returns the third-party routes in a namespace that drop packets to any of the
// given prefixes. A route appears once for each prefix that it affects.
func (h *Host) BlackholeRoutes(ns datapath.NS, to ...netip.Prefix) (found []BlackholeRoute, err error) {
	c, err := h.open(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	routes, err := c.Routes()
	for _, r := range routes {
		kind := blackholeKinds[r.Kind]
		if kind == "" || r.Ours() {
			continue
		}
		for _, p := range to {
			if r.Prefix.Overlaps(p) && isUnroutable(c, narrower(r.Prefix, p)) {
				found = append(found, BlackholeRoute{Kind: kind, Prefix: r.Prefix, Table: r.Table, To: p})
			}
		}
	}
	return found, err
}

func narrower(a, b netip.Prefix) netip.Prefix {
	if a.Bits() > b.Bits() {
		return a
	}
	return b
}

// isUnroutable reports whether the route lookup fails for any of the first three addresses of a
// prefix. It tries three because one may be a broadcast address and one a local address.
func isUnroutable(c *rtnl.Conn, p netip.Prefix) bool {
	a := p.Masked().Addr()
	for range 3 {
		if r, err := c.RouteTo(a); err != nil || blackholeKinds[r.Kind] != "" {
			return true
		}
		if a = a.Next(); !p.Contains(a) {
			break
		}
	}
	return false
}
