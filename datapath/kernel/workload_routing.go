package kernel

import (
	"maps"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// maxDefaultBits is the longest prefix that counts as a default route. VPN clients override the real
// one with prefixes such as 0.0.0.0/1 and 2000::/3.
const maxDefaultBits = 4

// outsideAddrs are looked up to find the default routes; nothing is sent to them. Unlike a dump, a
// lookup obeys routing rules, and costs the same in any table. There are several in case one has a
// specific route, and to cover both halves of IPv4.
var outsideAddrs = []netip.Addr{
	netip.MustParseAddr("44.128.255.254"),
	netip.MustParseAddr("203.0.113.254"),
	netip.MustParseAddr("2001:db8:ffff::fffe"),
	netip.MustParseAddr("3fff::fffe"),
}

// Routing is the interfaces and default routes of a workload's namespace.
type Routing struct {
	Interfaces []Interface
	Defaults   []Hop
	Replies    map[netip.Addr][]Hop // the default routes for each address of heddle's interfaces
}

// Interface is a link with addresses.
type Interface struct {
	Name     string
	Heddle   bool
	Tunnel   bool // as in Hop
	Prefixes []netip.Prefix
}

// Hop is a next hop of a default route.
type Hop struct {
	Interface string
	IPv6      bool
	Via       netip.Addr
	Planned   bool // heddle added the route
	Tunnel    bool // the link is not of a kind that connects a container to a network
}

func isTunnel(link rtnl.Link) bool {
	return !slices.Contains([]string{"veth", "macvlan", "ipvlan"}, link.Kind)
}

// Read returns the namespace's current routing.
func (w *RoutingWatch) Read() (r Routing, err error) {
	c, err := w.k.openWorkload(w.ns)
	if err != nil {
		return r, err
	}
	defer c.Close()
	if err := w.subscribe(c.Conn); err != nil { // first, so that no change is missed
		return r, err
	}
	if err := c.readLinks(); err != nil {
		return r, err
	}

	r.Defaults = c.defaults(netip.Addr{})
	r.Replies = map[netip.Addr][]Hop{}
	for _, index := range slices.Sorted(maps.Keys(c.prefixes)) {
		link := c.links[index]
		r.Interfaces = append(r.Interfaces, Interface{
			Name: link.Name, Heddle: link.Ours(), Tunnel: isTunnel(link), Prefixes: c.prefixes[index],
		})
		if !link.Ours() {
			continue
		}
		for _, p := range c.prefixes[index] {
			r.Replies[p.Addr()] = c.defaults(p.Addr())
		}
	}
	return r, nil
}

// Keep makes the open connections that use a default route and an address of hop's interface stay
// on hop.
func (w *RoutingWatch) Keep(hop Hop) error {
	c, err := w.k.openWorkload(w.ns)
	if err != nil {
		return rtnl.IgnoreNotFound(err)
	}
	defer c.Close()
	link, err := c.LinkByName(hop.Interface)
	if err != nil || !link.Up {
		return rtnl.IgnoreNotFound(err)
	}
	if err := c.readLinks(); err != nil {
		return err
	}

	var flows []rtnl.Flow
	err = w.k.EachFlow(w.ns, func(proto uint8, local, peer netip.AddrPort) {
		isLocal := func(p netip.Prefix) bool { return p.Addr() == local.Addr() }
		if local.Addr().Is6() != hop.IPv6 || !slices.ContainsFunc(c.prefixes[link.Index], isLocal) {
			return
		}
		if len(c.defaultTo(netip.Addr{}, peer.Addr())) > 0 {
			flows = append(flows, rtnl.Flow{Proto: proto, Local: local, Peer: peer})
		}
	})
	if err != nil {
		return rtnl.IgnoreNotFound(err)
	}
	return rtnl.IgnoreNotFound(c.KeepFlows(link.Index, hop.Via, flows))
}

// Release undoes Keep in one address family, except on the named interfaces.
func (w *RoutingWatch) Release(ipv6 bool, except []string) error {
	c, err := w.k.openWorkload(w.ns)
	if err != nil {
		return rtnl.IgnoreNotFound(err)
	}
	defer c.Close()
	if err := c.readLinks(); err != nil {
		return err
	}

	family := unix.AF_INET
	if ipv6 {
		family = unix.AF_INET6
	}
	return c.ReleaseFlows(family, func(link int32) bool { return !slices.Contains(except, c.links[link].Name) })
}

// Exit returns the interface and source address of the namespace's traffic to a destination. They
// are zero if there is no route, or the namespace is gone.
func (w *RoutingWatch) Exit(to netip.Addr) (link string, source netip.Addr) {
	c, err := w.k.openWorkload(w.ns)
	if err != nil {
		return "", source
	}
	defer c.Close()

	route, err := c.RouteTo(to)
	if err != nil {
		return "", source
	}
	out, _ := c.LinkAt(route.Link)
	return out.Name, route.Source
}

// ForeignRoutes returns the prefixes and metrics of the routes that others have added to the main table
// of a workload's namespace.
func (k *Kernel) ForeignRoutes(ns datapath.NS) (foreign []datapath.Route, _ error) {
	c, err := k.openWorkload(ns)
	if err != nil {
		return nil, rtnl.IgnoreNotFound(err)
	}
	defer c.Close()

	routes, err := c.Routes()
	for _, r := range routes {
		if row, _ := r.Row(ns, ""); !r.Ours() && r.Table == unix.RT_TABLE_MAIN {
			foreign = append(foreign, row)
		}
	}
	return foreign, err
}

// HasGuestStopped reports whether a guest has sent frames through a tap that is up, but that no process has
// open any more. An unused tap proves nothing, because its guest may be migrating here.
func (k *Kernel) HasGuestStopped(name string) (bool, error) {
	traffic, err := k.LinkTraffic(datapath.NS{})
	if err != nil || traffic[name].ReceivedPackets == 0 {
		return false, err
	}

	c, err := k.openWorkload(datapath.NS{})
	if err != nil {
		return false, err
	}
	defer c.Close()

	links, err := c.Links()
	for _, l := range links {
		if l.Name == name {
			return l.Up && !l.Carrier, err
		}
	}
	return false, err
}

// workloadConn is a short-lived connection to a workload's namespace.
type workloadConn struct {
	*rtnl.Conn
	links    map[int32]rtnl.Link
	prefixes map[int32][]netip.Prefix
}

func (k *Kernel) openWorkload(ns datapath.NS) (workloadConn, error) {
	c, err := rtnl.Open(k.resolver.Path(ns), ns.Inode)
	return workloadConn{Conn: c, links: map[int32]rtnl.Link{}, prefixes: map[int32][]netip.Prefix{}}, err
}

// readLinks fills in links and prefixes.
func (c workloadConn) readLinks() error {
	links, err := c.Links()
	if err != nil {
		return err
	}
	for _, link := range links {
		c.links[link.Index] = link
	}

	addrs, err := c.Addresses()
	for _, a := range addrs {
		link, exists := c.links[a.Index]
		isLinkLocal6 := a.Prefix.Addr().Is6() && a.Prefix.Addr().IsLinkLocalUnicast()
		if exists && link.Name != "lo" && !isLinkLocal6 {
			c.prefixes[a.Index] = append(c.prefixes[a.Index], a.Prefix)
		}
	}
	return err
}

// defaults returns the next hops of traffic to the outside. If from is zero, it covers both families.
func (c workloadConn) defaults(from netip.Addr) (hops []Hop) {
	for _, to := range outsideAddrs {
		if from.IsValid() && from.Is6() != to.Is6() {
			continue
		}
		for _, path := range c.defaultTo(from, to) {
			link, exists := c.links[path.Link]
			hop := Hop{
				Interface: link.Name,
				IPv6:      to.Is6(),
				Via:       path.Gateway(),
				Planned:   path.Ours() && path.Prefix.Bits() == 0,
				Tunnel:    isTunnel(link),
			}
			if exists && !slices.Contains(hops, hop) {
				hops = append(hops, hop)
			}
		}
	}
	return hops
}

// defaultTo returns the paths of the route to a destination, if that is a default route.
func (c workloadConn) defaultTo(from, to netip.Addr) []rtnl.Route {
	paths, err := c.Match(from, to)
	if err != nil || paths[0].Kind != unix.RTN_UNICAST || paths[0].Prefix.Bits() > maxDefaultBits {
		return nil
	}
	return paths
}

// connectedUDP returns a function that lists each namespace's sockets once, when it is first asked about it.
func (k *Kernel) connectedUDP() nft.IsConnected {
	listed := map[datapath.NS]map[rtnl.Flow]bool{}
	return func(ns datapath.NS, local, peer netip.AddrPort) bool {
		if listed[ns] == nil {
			listed[ns] = map[rtnl.Flow]bool{}
			// If this fails, the sockets count as unconnected, as those of most servers are.
			_ = k.EachFlow(ns, func(proto uint8, local, peer netip.AddrPort) {
				listed[ns][rtnl.Flow{Proto: proto, Local: local, Peer: peer}] = true
			})
		}
		return listed[ns][rtnl.Flow{Proto: unix.IPPROTO_UDP, Local: local, Peer: peer}]
	}
}
