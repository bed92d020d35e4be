package hostinfo

import (
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Sink is a route that drops what it is for.
type Sink struct {
	Kind   string // as ip-route(8) has it: blackhole, unreachable or prohibit
	Prefix netip.Prefix
	Table  uint32
	To     netip.Prefix // of those asked about, the one that it keeps packets from
}

var sinkKinds = map[byte]string{
	unix.RTN_BLACKHOLE: "blackhole", unix.RTN_UNREACHABLE: "unreachable",
	unix.RTN_PROHIBIT: "prohibit",
}

// sinkKind returns the type of the route or rule that dropped a route lookup, or "". The kernel
// reports each type as an error code instead of returning the route.
func sinkKind(r rtnl.Route, err error) string {
	switch {
	case errors.Is(err, unix.EINVAL):
		r.Kind = unix.RTN_BLACKHOLE
	case errors.Is(err, unix.EHOSTUNREACH):
		r.Kind = unix.RTN_UNREACHABLE
	case errors.Is(err, unix.EACCES):
		r.Kind = unix.RTN_PROHIBIT
	}
	return sinkKinds[r.Kind]
}

// sinkRoute returns the most specific route of a type that covers an address, in ip-route(8)
// syntax, or "" if there is none.
func sinkRoute(routes []rtnl.Route, kind string, a netip.Addr) (route string) {
	bits := -1
	for _, r := range routes {
		if sinkKinds[r.Kind] != kind || !r.Prefix.Contains(a) || r.Prefix.Bits() <= bits {
			continue
		}
		bits, route = r.Prefix.Bits(), fmt.Sprint(kind, " ", r.Prefix)
		if r.Table != unix.RT_TABLE_MAIN {
			route += fmt.Sprint(" table ", r.Table)
		}
	}
	return route
}

// Sinks are the routes of others in a namespace by which nothing gets to some of the addresses in
// to, once for each prefix. Any goroutine may ask.
func (h *Host) Sinks(ns datapath.NS, to ...netip.Prefix) (out []Sink, err error) {
	c, err := h.open(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	routes, err := c.Routes()
	for _, r := range routes {
		kind := sinkKinds[r.Kind]
		if kind == "" || r.Ours() {
			continue
		}
		for _, p := range to {
			if r.Prefix.Overlaps(p) && drops(c, narrower(r.Prefix, p)) {
				out = append(out, Sink{Kind: kind, Prefix: r.Prefix, Table: r.Table, To: p})
			}
		}
	}
	return out, err
}

func narrower(a, b netip.Prefix) netip.Prefix {
	if a.Bits() > b.Bits() {
		return a
	}
	return b
}

// drops says whether the routing of a namespace has no way to the first addresses of a prefix, of
// which one may be for broadcasts, and one the namespace's own.
func drops(c *rtnl.Conn, p netip.Prefix) bool {
	a := p.Masked().Addr()
	for range 3 {
		if r, err := c.RouteTo(a); err != nil || sinkKinds[r.Kind] != "" {
			return true
		}
		if a = a.Next(); !p.Contains(a) {
			break
		}
	}
	return false
}
