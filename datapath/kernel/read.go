package kernel

import (
	"context"
	"fmt"
	"maps"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Read returns the observed state of all of heddle's kernel objects, without changing them.
func (k *Kernel) Read(ctx context.Context, want *datapath.Config) (*datapath.State, error) {
	r := reader{
		k:       k,
		state:   datapath.NewState(),
		want:    indexDesired(want),
		stray:   map[datapath.LinkKey]rtnl.Link{},
		parents: map[datapath.LinkKey]rtnl.Link{},
	}
	defer k.CloseForeign()

	if err := k.findNamespaces(); err != nil {
		return nil, err
	}
	if err := r.readParents(); err != nil {
		return nil, err
	}
	for name, n := range k.own {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if err := r.readOwn(name, n); err != nil {
			return nil, fmt.Errorf("failed to read namespace %s: %w", name, err)
		}
	}

	host, err := k.hostNamespace()
	if err != nil {
		return nil, err
	}
	if err := r.readNS(hostNS, host, false); err != nil {
		return nil, fmt.Errorf("failed to read the host namespace: %w", err)
	}
	if err := r.readWorkloadLinks(); err != nil {
		return nil, err
	}
	if err := r.readTables(hostNS, host); err != nil {
		return nil, fmt.Errorf("failed to read the host namespace: %w", err)
	}
	if r.state.Egress, err = k.egress.read(want.Egress); err != nil {
		return nil, fmt.Errorf("failed to read the egress configuration: %w", err)
	}

	r.matchStrayPeers()
	r.tolerateDisabledIPv6(want)
	r.inheritOwners()
	return r.state, nil
}

// reader collects the observed state during one Read.
type reader struct {
	k     *Kernel
	state *datapath.State
	want  desiredState

	stray   map[datapath.LinkKey]rtnl.Link // veths that are not desired or have the wrong peer
	parents map[datapath.LinkKey]rtnl.Link // parents of desired links; zero if missing
}

// inheritOwners gives objects that carry no mark of their own the owner of their link.
func (r *reader) inheritOwners() {
	owner := make(map[datapath.LinkKey]datapath.Owner, 2*len(r.state.Links))
	for _, n := range r.state.Namespaces {
		owner[datapath.LinkKey{NS: n.NS(), Name: datapath.UnreachableLink}] = n.Owner
	}
	for key, link := range r.state.Links {
		owner[key] = link.Owner
		owner[link.Peer.Key()] = link.Peer.Owner
	}

	for key, addr := range r.state.Addresses {
		addr.Owner = owner[datapath.LinkKey{NS: addr.NS, Name: addr.Link}]
		r.state.Addresses[key] = addr
	}
	for key, guard := range r.state.SourceGuards {
		guard.Owner = owner[key]
		r.state.SourceGuards[key] = guard
	}
	for key, neighbor := range r.state.Neighbors {
		neighbor.Owner = owner[datapath.LinkKey{NS: neighbor.NS, Name: neighbor.Link}]
		r.state.Neighbors[key] = neighbor
	}
	for key, route := range r.state.Routes {
		route.Owner = owner[datapath.LinkKey{NS: route.NS, Name: route.Link}]
		r.state.Routes[key] = route
	}
	for key, entry := range r.state.FDB {
		entry.Owner = owner[datapath.LinkKey{NS: entry.NS, Name: entry.Link}]
		r.state.FDB[key] = entry
	}
}

// readOwn reads one of the namespaces that heddle created.
func (r *reader) readOwn(name string, n *namespace) error {
	lo, err := n.LinkByName("lo")
	if err != nil {
		return err
	}
	observed, err := r.k.readNamespace(n.Conn, name, lo, r.want.namespaces[name])
	if err != nil {
		return err
	}
	r.state.Namespaces[name] = observed

	ns := observed.NS()
	if _, wanted := r.want.namespaces[name]; wanted && !r.want.exclusive[ns] {
		return nil // a workload's namespace, whose interfaces are read as veth peers
	}

	if err := r.readTables(ns, n); err != nil {
		return err
	}

	rules, err := n.RoutingRules(ns)
	if err != nil {
		return err
	}
	for _, key := range rules {
		r.state.Rules[key] = datapath.Rule{RuleKey: key, Owner: observed.Owner}
	}
	return r.readNS(ns, n, true)
}

// readNS reads one namespace. If exclusive is set, everything in it is heddle's; otherwise only
// marked objects are.
func (r *reader) readNS(ns datapath.NS, n *namespace, exclusive bool) error {
	all, err := n.Links()
	if err != nil {
		return err
	}
	links := r.selectLinks(ns, all, exclusive)
	if len(links) == 0 {
		return nil
	}

	names := map[int32]string{}
	hasBridge := false
	for index, link := range links {
		names[index] = link.Name
		hasBridge = hasBridge || link.Kind == string(datapath.Bridge)
		if err := r.addLink(ns, n.Conn, link, links); err != nil {
			return err
		}
	}

	if err := r.readAddresses(ns, n.Conn, links, exclusive); err != nil {
		return err
	}
	if err := r.readNeighbors(ns, n.Conn, names, exclusive); err != nil {
		return err
	}
	if exclusive {
		if err := r.readShapers(ns, n.Conn, all); err != nil {
			return err
		}
		if err := r.readSourceGuards(ns, n); err != nil {
			return err
		}
	}

	if !hasBridge {
		return nil
	}
	return r.readFDB(ns, n.Conn, links)
}

// selectLinks returns the links that readNS reports, by index. The peers of desired veths are not
// among them, because they are read with their other end.
func (r *reader) selectLinks(ns datapath.NS, all []rtnl.Link, exclusive bool) map[int32]rtnl.Link {
	selected := map[int32]rtnl.Link{}
	for _, link := range all {
		isBuiltIn := link.Kind == "" || fallbackDevices[link.Name]
		isPeer := r.want.peers[datapath.LinkKey{NS: ns, Name: link.Name}]
		if isBuiltIn || isPeer {
			continue
		}
		if exclusive || link.Ours() {
			selected[link.Index] = link
		}
	}
	return selected
}

// readAddresses reads the addresses of links, and heddle's routes through them. Unless exclusive is
// set, it reads only the addresses that are desired or that heddle added.
//
// A desired address counts as missing if its connected route is gone, because its subnet is then
// unreachable.
func (r *reader) readAddresses(
	ns datapath.NS, conn *rtnl.Conn, links map[int32]rtnl.Link, exclusive bool,
) error {
	connected, err := r.readRoutes(ns, conn, links)
	if err != nil {
		return err
	}

	rows, err := conn.Addresses()
	for _, row := range rows {
		link := links[row.Index]
		if link.Name == "" {
			continue
		}
		addr := datapath.Address{NS: ns, Link: link.Name, Prefix: row.Prefix}
		isDesired := r.want.addresses[addr.Key()]

		needsRoute := isDesired && link.Up && !addr.Prefix.IsSingleIP()
		if needsRoute && !connected[connectedRoute{link: row.Index, prefix: addr.Prefix.Masked()}] {
			continue
		}
		if exclusive || row.Ours() || isDesired {
			r.state.Addresses[addr.Key()] = addr
		}
	}
	return err
}

// connectedRoute is the route that the kernel adds for the subnet of an address.
type connectedRoute struct {
	link   int32
	prefix netip.Prefix
}

// readRoutes reads heddle's routes through links, and returns their connected routes.
func (r *reader) readRoutes(
	ns datapath.NS, conn *rtnl.Conn, links map[int32]rtnl.Link,
) (connected map[connectedRoute]bool, err error) {
	routes, err := conn.Routes()
	connected = map[connectedRoute]bool{}
	for i := range routes {
		route := &routes[i]
		link := links[route.Link]
		if row, ours := route.Row(ns, link.Name); ours {
			r.state.Routes[row.Key()] = row
		}
		if route.Connected() {
			connected[connectedRoute{link: link.Index, prefix: route.Prefix}] = true
		}
	}
	return connected, err
}

// readNeighbors reads the permanent neighbor entries of links. Unless exclusive is set, it reads only
// the desired ones.
func (r *reader) readNeighbors(
	ns datapath.NS, conn *rtnl.Conn, linkNames map[int32]string, exclusive bool,
) error {
	// There may be tens of thousands, so they go straight into the state.
	filled := map[datapath.LinkKey]bool{}
	restart := func() {
		if len(filled) > 0 {
			maps.DeleteFunc(r.state.Neighbors, func(_ datapath.NeighborKey, n datapath.Neighbor) bool {
				return filled[n.At()]
			})
		}
	}
	return conn.EachNeighbor(restart, func(neighbor datapath.Neighbor, link int32, permanent bool) {
		neighbor.NS = ns
		neighbor.Link = linkNames[link]
		if neighbor.Link == "" || !permanent {
			return
		}
		if exclusive || r.want.neighbors[neighbor.Key()] {
			r.state.Neighbors[neighbor.Key()] = neighbor
			filled[neighbor.At()] = true
		}
	})
}

// fdbParts are the two parts of a remote FDB entry: the bridge's (master) and the VXLAN device's
// (self).
type fdbParts struct {
	hasMaster    bool
	destinations int // of the VXLAN device's part
	vtep         netip.Addr
}

// readFDB reads the static entries of bridges and the entries of VXLAN devices, and joins them.
func (r *reader) readFDB(ns datapath.NS, conn *rtnl.Conn, links map[int32]rtnl.Link) error {
	found := map[datapath.FDBKey]fdbParts{}
	restart := func() { clear(found) }
	err := conn.EachFDBRow(restart, func(row rtnl.FDBRow) {
		link, ok := links[row.Index]
		if !ok {
			return
		}

		key := datapath.FDBEntry{NS: ns, Link: link.Name, MAC: row.MAC, VTEP: row.VTEP}.Key()
		parts := found[key]
		switch {
		case row.Self && link.Kind == string(datapath.VXLAN):
			parts.destinations++
			parts.vtep = row.VTEP
		case row.Static:
			parts.hasMaster = true
		default:
			return // the bridge's own addresses and other kernel entries
		}
		found[key] = parts
	})

	for key, parts := range found {
		r.state.FDB[key] = r.joinFDB(ns, key, parts)
	}
	return err
}

// joinFDB returns the entry that consists of parts. A remote entry that lacks a part, or has too many
// destinations, gets datapath.IncompleteVTEP.
func (r *reader) joinFDB(ns datapath.NS, key datapath.FDBKey, parts fdbParts) datapath.FDBEntry {
	entry := datapath.FDBEntry{NS: ns, Link: key.Link, MAC: key.MAC}
	isComplete := parts.destinations == 1 && parts.hasMaster
	if isComplete || key.VTEP.IsValid() {
		entry.VTEP = parts.vtep
		return entry
	}

	isOnVXLAN := r.state.Links[datapath.LinkKey{NS: ns, Name: key.Link}].Kind == datapath.VXLAN
	if parts.destinations > 0 || isOnVXLAN {
		entry.VTEP = datapath.IncompleteVTEP
	}
	return entry
}
