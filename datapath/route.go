package datapath

import (
	"cmp"
	"fmt"
	"net/netip"
)

// UnreachableLink is the Link of an unreachable route.
const UnreachableLink = "lo"

// Route is a unicast route. Key: (NS, Link, Prefix, Metric, Mark). Setting one replaces a route
// with the same prefix and metric on another link.
//
// A route to a loopback address is installed as a local route. It lets the kernel accept packets
// that arrive on the link and are translated to that address, because the loopback's own route
// applies only to the loopback.
type Route struct {
	NS     NS
	Link   string // UnreachableLink rejects the prefix, even if a shorter one has a route
	Prefix netip.Prefix
	Via    netip.Addr // next hop, which may be IPv6 for an IPv4 prefix; zero means on-link
	Metric int        // lower is preferred; unique among the prefix's routes
	Mark   uint16     // the packet mark that selects it through a Rule; 0 means the main table
	Owner  Owner

	// Pinned puts the route in the local table, which the kernel consults before any routing rule
	// that a VPN client installs.
	Pinned bool

	// WithLink marks a route that is only added when heddle creates its link or sets it up.
	// Otherwise a container engine provides an equivalent one.
	WithLink bool
}

func (r Route) text() string {
	via := ""
	if r.Via.IsValid() {
		via = fmt.Sprintf(" via %s", r.Via)
	}
	if r.Mark != 0 {
		via += fmt.Sprintf(" mark %d", r.Mark)
	}
	if r.Pinned {
		via += " pinned"
	}
	return fmt.Sprintf("%s/%s %s%s metric %d", r.NS, r.Link, r.Prefix, via, r.Metric)
}

// Key returns the route's key.
func (r Route) Key() RouteKey { return RouteKey{r.NS, r.Link, r.Prefix, r.Metric, r.Mark} }

// At returns the key of its link.
func (r Route) At() LinkKey { return LinkKey{r.NS, r.Link} }

// For returns the owner.
func (r Route) For() Owner        { return r.Owner }
func (Route) object() string      { return "route" }
func (r Route) line() string      { return "route " + r.text() }
func (r Route) same(o Route) bool { return r.Via == o.Via }

// RouteKey is the key of a route.
type RouteKey struct {
	NS     NS
	Link   string
	Prefix netip.Prefix
	Metric int
	Mark   uint16
}

// SetRoute adds or replaces a route.
type SetRoute struct{ Route }

func (o SetRoute) String() string { return "set route " + o.text() }

func (o SetRoute) apply(s *State) {
	for k := range s.Routes {
		if k.NS == o.NS && k.Prefix == o.Prefix && k.Metric == o.Metric && k.Mark == o.Mark {
			delete(s.Routes, k)
		}
	}
	s.Routes[o.Key()] = o.Route
}

func (o SetRoute) describeObserved(s *State) string {
	r, exists := s.Routes[o.Key()]
	return describeRow(exists, r.same(o.Route), r.text())
}

// DelRoute removes a route.
type DelRoute struct{ Route }

func (o DelRoute) String() string { return "delete route " + o.text() }

func (o DelRoute) apply(s *State)               { delete(s.Routes, o.Key()) }
func (DelRoute) describeObserved(*State) string { return notWanted }

// addRoutes runs after links are brought up, because the kernel accepts routes only on a link that
// is up, and drops them when it goes down.
func (d *differ) addRoutes() {
	down := map[LinkKey]bool{}
	for _, l := range d.have.Links {
		if !l.Up {
			down[l.Key()], down[l.Peer.Key()] = true, true
		}
	}

	for _, r := range d.want.Routes {
		link := r.At()
		have, ok := d.have.Routes[r.Key()]
		differs := !ok && !r.WithLink || ok && !have.same(r)
		isDropped := d.isNewLink(link) || down[link] || r.Prefix.Addr().Is4() && d.flushed[link]
		if differs || isDropped {
			d.emit(SetRoute{r})
		}
	}
}

// delRoutes removes stale routes, except those that were flushed or replaced.
func (d *differ) delRoutes() {
	unwanted := stale(d.have.Routes, d.want.Routes, Route.Key, compareRoutes)
	if len(unwanted) == 0 {
		return
	}

	taken := routeSlots(d.want.Routes)
	for _, r := range unwanted {
		flushed := r.Prefix.Addr().Is4() && d.flushed[r.At()]
		if d.survives(r.At()) && !flushed && !taken[r.slot()] {
			d.emit(DelRoute{r})
		}
	}
}

// slot returns the key without the link. A route replaces any other in its slot.
func (r Route) slot() RouteKey {
	return RouteKey{NS: r.NS, Prefix: r.Prefix, Metric: r.Metric, Mark: r.Mark}
}

func routeSlots(routes []Route) map[RouteKey]bool {
	taken := make(map[RouteKey]bool, len(routes))
	for _, r := range routes {
		taken[r.slot()] = true
	}
	return taken
}

func compareRoutes(a, b RouteKey) int {
	return cmp.Or(compareLinks(LinkKey{a.NS, a.Link}, LinkKey{b.NS, b.Link}),
		a.Prefix.Addr().Compare(b.Prefix.Addr()), cmp.Compare(a.Prefix.Bits(), b.Prefix.Bits()),
		cmp.Compare(a.Metric, b.Metric), cmp.Compare(a.Mark, b.Mark))
}

// RouteEvent reports a change to one of heddle's routes.
type RouteEvent struct {
	Route
	Gone bool
}

func (n RouteEvent) Key() any { return n.Route.Key() }

func (n RouteEvent) matches(b *indexedState) bool {
	have, exists := b.Routes[n.Route.Key()]
	if n.Gone {
		return !exists
	}
	return exists && have.Via == n.Via
}

// dropRoutes removes the routes that the kernel flushes when a link is deleted or, with only4, when
// its last IPv4 address is removed.
func (s *State) dropRoutes(l LinkKey, only4 bool) {
	for k := range s.Routes {
		if k.NS == l.NS && k.Link == l.Name && (!only4 || k.Prefix.Addr().Is4()) {
			delete(s.Routes, k)
		}
	}
}
