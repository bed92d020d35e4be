package datapath

import (
	"cmp"
	"fmt"
	"net/netip"
)

// Nowhere is the link of a route that refuses.
const Nowhere = "lo"

// Route is a unicast route. Key: (NS, Link, Prefix, Metric, Mark). Setting one
// replaces another link's of that prefix and metric. One for a loopback address is a local route,
// by which the kernel takes what was translated to that address from what comes by the link: the
// loopback's own route counts there alone.
type Route struct {
	NS     NS
	Link   string // or Nowhere: what is meant can't be reached, whatever shorter prefixes have
	Prefix netip.Prefix
	Via    netip.Addr // the next hop, which may be IPv6 for IPv4 too; zero: it is on the link
	Metric int        // lower is better; no other route of that prefix has it
	Mark   uint16     // of the packets that take it, by a Rule; 0: it is in the main table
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

// Key is the route's key.
func (r Route) Key() RouteKey { return RouteKey{r.NS, r.Link, r.Prefix, r.Metric, r.Mark} }

// At is the link that it is on.
func (r Route) At() LinkKey { return LinkKey{r.NS, r.Link} }

// For is the owner.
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

func (o SetRoute) found(s *State) string {
	r, there := s.Routes[o.Key()]
	return foundRow(there, r.same(o.Route), r.text())
}

// DelRoute removes a route.
type DelRoute struct{ Route }

func (o DelRoute) String() string { return "delete route " + o.text() }

func (o DelRoute) apply(s *State)    { delete(s.Routes, o.Key()) }
func (DelRoute) found(*State) string { return notWanted }

// addRoutes adds routes: the kernel takes them for a link that is up, and drops those of one
// that was set down.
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
		if !ok && !r.WithLink || ok && !have.same(r) || d.isNewLink(link) || down[link] ||
			r.Prefix.Addr().Is4() && d.flushed[link] {
			d.do(SetRoute{r})
		}
	}
}

// delRoutes removes routes, but for those that went with something else or were replaced.
func (d *differ) delRoutes() {
	old := unwanted(d.have.Routes, d.want.Routes, Route.Key, compareRoutes)
	if len(old) == 0 {
		return
	}
	type place struct {
		ns     NS
		prefix netip.Prefix
		metric int
		mark   uint16
	}
	taken := map[place]bool{}
	for _, r := range d.want.Routes {
		taken[place{r.NS, r.Prefix, r.Metric, r.Mark}] = true
	}
	for _, r := range old {
		flushed := r.Prefix.Addr().Is4() && d.flushed[r.At()]
		// connections to a backend that is not heard of yet depend on their route
		unheard := d.partial[r.NS] && r.Mark == 0 && d.have.Links[r.At()].Kind == VXLAN
		if d.stays(r.At()) && !flushed && !unheard &&
			!taken[place{r.NS, r.Prefix, r.Metric, r.Mark}] {
			d.do(DelRoute{r})
		}
	}
}

func compareRoutes(a, b RouteKey) int {
	return cmp.Or(compareLinks(LinkKey{a.NS, a.Link}, LinkKey{b.NS, b.Link}),
		a.Prefix.Addr().Compare(b.Prefix.Addr()), cmp.Compare(a.Prefix.Bits(), b.Prefix.Bits()),
		cmp.Compare(a.Metric, b.Metric), cmp.Compare(a.Mark, b.Mark))
}

// RouteNews is of a route that is heddle's.
type RouteNews struct {
	Route
	Gone bool
}

func (n RouteNews) Key() any { return n.Route.Key() }

func (n RouteNews) fits(b *knownState) bool {
	have, there := b.Routes[n.Route.Key()]
	if n.Gone {
		return !there
	}
	return there && have.Via == n.Via
}

// dropRoutes forgets what the kernel flushes when a link goes, or, IPv4 alone, when its last
// IPv4 address goes.
func (s *State) dropRoutes(l LinkKey, only4 bool) {
	for k := range s.Routes {
		if k.NS == l.NS && k.Link == l.Name && (!only4 || k.Prefix.Addr().Is4()) {
			delete(s.Routes, k)
		}
	}
}
