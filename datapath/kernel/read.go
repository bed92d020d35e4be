package kernel

import (
	"context"
	"fmt"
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
	for name, h := range k.own {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if err := r.readOwn(name, h); err != nil {
			return nil, fmt.Errorf("failed to read namespace %s: %w", name, err)
		}
	}

	host, err := k.hostNamespace()
	if err != nil {
		return nil, err
	}
	if err := r.readNS(datapath.NS{}, host, false); err != nil {
		return nil, fmt.Errorf("failed to read the host namespace: %w", err)
	}
	if err := r.readWorkloadLinks(); err != nil {
		return nil, err
	}
	if err := r.readTables(datapath.NS{}, host); err != nil {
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
	for k, l := range r.state.Links {
		owner[k] = l.Owner
		owner[l.Peer.Key()] = l.Peer.Owner
	}

	for k, a := range r.state.Addresses {
		a.Owner = owner[datapath.LinkKey{NS: a.NS, Name: a.Link}]
		r.state.Addresses[k] = a
	}
	for k, l := range r.state.SourceGuards {
		l.Owner = owner[k]
		r.state.SourceGuards[k] = l
	}
	for k, n := range r.state.Neighbors {
		n.Owner = owner[datapath.LinkKey{NS: n.NS, Name: n.Link}]
		r.state.Neighbors[k] = n
	}
	for k, row := range r.state.Routes {
		row.Owner = owner[datapath.LinkKey{NS: row.NS, Name: row.Link}]
		r.state.Routes[k] = row
	}
	for k, f := range r.state.FDB {
		f.Owner = owner[datapath.LinkKey{NS: f.NS, Name: f.Link}]
		r.state.FDB[k] = f
	}
}

// readOwn reads one of the namespaces that heddle created.
func (r *reader) readOwn(name string, h *namespace) error {
	lo, err := h.LinkByName("lo")
	if err != nil {
		return err
	}
	n, err := r.k.readNamespace(h.Conn, name, lo, r.want.namespaces[name])
	if err != nil {
		return err
	}
	r.state.Namespaces[name] = n

	ns := n.NS()
	if _, wanted := r.want.namespaces[name]; wanted && !r.want.exclusive[ns] {
		return nil // a workload's namespace, whose interfaces are read as veth peers
	}

	if err := r.readTables(ns, h); err != nil {
		return err
	}

	rules, err := h.RoutingRules(ns)
	if err != nil {
		return err
	}
	for _, k := range rules {
		r.state.Rules[k] = datapath.Rule{RuleKey: k, Owner: n.Owner}
	}
	return r.readNS(ns, h, true)
}

// readNS reads one namespace. If exclusive is set, everything in it is heddle's; otherwise only
// marked objects are.
func (r *reader) readNS(ns datapath.NS, h *namespace, exclusive bool) error {
	links, err := h.Links()
	if err != nil {
		return err
	}

	byIndex := map[int32]rtnl.Link{}
	hasBridge := false
	for _, l := range links {
		key := datapath.LinkKey{NS: ns, Name: l.Name}
		isIgnored := l.Kind == "" || fallbackDevices[l.Name] || r.want.peers[key]
		if isIgnored || !exclusive && !l.Ours() {
			continue
		}
		byIndex[l.Index] = l
		hasBridge = hasBridge || l.Kind == string(datapath.Bridge)
	}

	names := map[int32]string{}
	for i, l := range byIndex {
		names[i] = l.Name
		if err := r.addLink(ns, h.Conn, l, byIndex); err != nil {
			return err
		}
	}
	if len(names) == 0 {
		return nil
	}

	if err := r.readAddresses(ns, h.Conn, byIndex, exclusive); err != nil {
		return err
	}
	if err := r.readNeighbors(ns, h.Conn, names, exclusive); err != nil {
		return err
	}
	if exclusive {
		if err := r.readShapers(ns, h.Conn, links); err != nil {
			return err
		}
		if err := r.readSourceGuards(ns, h); err != nil {
			return err
		}
	}

	if !hasBridge {
		return nil
	}
	return r.readFDB(ns, h.Conn, byIndex)
}

// readAddresses reads the addresses of links, and heddle's routes through them. Unless all is set,
// it reads only the addresses that are desired or that heddle added.
//
// A desired address counts as missing if its connected route is gone, because its subnet is then
// unreachable.
func (r *reader) readAddresses(
	ns datapath.NS, h *rtnl.Conn, links map[int32]rtnl.Link, all bool,
) error {
	connected, err := r.readRoutes(ns, h, links)
	if err != nil {
		return err
	}

	rows, err := h.Addresses()
	for _, row := range rows {
		link := links[row.Index]
		a := datapath.Address{NS: ns, Link: link.Name, Prefix: row.Prefix}
		wanted := r.want.addresses[a.Key()]
		lost := wanted && link.Up && !a.Prefix.IsSingleIP() &&
			!connected[subnet{row.Index, a.Prefix.Masked()}]
		if a.Link != "" && !lost && (all || row.Ours() || wanted) {
			r.state.Addresses[a.Key()] = a
		}
	}
	return err
}

// subnet identifies a connected route.
type subnet struct {
	link   int32
	prefix netip.Prefix
}

// readRoutes reads heddle's routes through links, and returns their connected routes.
func (r *reader) readRoutes(
	ns datapath.NS, h *rtnl.Conn, links map[int32]rtnl.Link,
) (connected map[subnet]bool, err error) {
	all, err := h.Routes()
	connected = map[subnet]bool{}
	for i := range all {
		link := links[all[i].Link]
		if row, ok := all[i].Row(ns, link.Name); ok {
			r.state.Routes[row.Key()] = row
		}
		if all[i].Connected() {
			connected[subnet{link.Index, all[i].Prefix}] = true
		}
	}
	return connected, err
}

// readNeighbors reads permanent neighbour entries: all of them, or only the desired ones.
func (r *reader) readNeighbors(
	ns datapath.NS, h *rtnl.Conn, names map[int32]string, all bool,
) error {
	var rows []datapath.Neighbor
	restart := func() { rows = rows[:0] }
	err := h.EachNeighbor(restart, func(n datapath.Neighbor, link int32, permanent bool) {
		n.NS, n.Link = ns, names[link]
		if n.Link != "" && permanent && (all || r.want.neighbors[n.Key()]) {
			rows = append(rows, n)
		}
	})

	for _, n := range rows {
		r.state.Neighbors[n.Key()] = n
		r.state.LastMAC[n.Key()] = n.MAC
	}
	return err
}

// fdbParts are the two parts of a remote FDB entry: the bridge's (master) and the VXLAN device's
// (self).
type fdbParts struct {
	master bool
	self   int // number of destinations
	vtep   netip.Addr
}

// readFDB reads the static entries of bridges and the entries of VXLAN devices, and joins them.
func (r *reader) readFDB(ns datapath.NS, h *rtnl.Conn, links map[int32]rtnl.Link) error {
	found := map[datapath.FDBKey]fdbParts{}
	err := h.EachFDBRow(func() { clear(found) }, func(row rtnl.FDBRow) {
		l, known := links[row.Index]
		if !known {
			return
		}
		key := datapath.FDBEntry{NS: ns, Link: l.Name, MAC: row.MAC, VTEP: row.VTEP}.Key()
		e := found[key]
		switch {
		case row.Self && l.Kind == string(datapath.VXLAN):
			e.self++
			e.vtep = row.VTEP
		case row.Static:
			e.master = true
		default:
			return // the bridge's own addresses and other kernel entries
		}
		found[key] = e
	})

	for key, e := range found {
		f := datapath.FDBEntry{NS: ns, Link: key.Link, MAC: key.MAC}
		switch {
		case e.self == 1 && e.master, key.VTEP.IsValid():
			f.VTEP = e.vtep
		case e.self > 0 ||
			r.state.Links[datapath.LinkKey{NS: ns, Name: key.Link}].Kind == datapath.VXLAN:
			f.VTEP = datapath.IncompleteVTEP
		}
		r.state.FDB[key] = f
	}
	return err
}
