package plan

import (
	"cmp"
	"maps"
	"reflect"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/claims"
	"github.com/heddle-net/heddle/overlay/immutable"
	"github.com/heddle-net/heddle/overlay/services"
)

// Planner builds a series of configurations. It plans a network again only if the network's part of
// the view has changed, and its remote endpoints only as far as they have. The zero value is ready to
// use. It is not safe for concurrent use.
type Planner struct {
	cluster  View // the last view, without the fields that no network's part depends on
	networks map[overlay.NetworkID]*plannedNetwork
	tunnels  plannedTunnels
	policies policies

	links     rows[datapath.Link]
	guards    rows[datapath.SourceGuard]
	addresses rows[datapath.Address]
	neighbors rows[datapath.Neighbor]
	fdb       rows[datapath.FDBEntry]
	routes    rows[datapath.Route]
	rules     rows[datapath.Rule]
}

// plannedNetwork holds the last plan of a network.
type plannedNetwork struct {
	part   *part
	remote *remote // nil unless it is an overlay

	notable   claims.Filter // the remote endpoints that part depends on
	egressIPs []EgressIP    // those by which notable has selected
}

// part is one network's part of the configuration, with its inputs, but without the rows of its
// remote endpoints. It is immutable.
type part struct {
	network Network    // see partInputs
	local   []Endpoint // sorted by ID

	// config has no workload namespaces or balancers. Its egress is the network's part of the host's.
	config        datapath.Config
	host          datapath.PublishedPorts // the network's part of the host's ports
	egressSources []datapath.UplinkSource // the network's part of the host's egress IPs
	allowedVTEPs  []datapath.Allow        // the network's part of the host's VTEP allowlist
	remote        *remoteInputs           // nil unless the network receives VXLAN traffic from other nodes
}

// Build returns the complete desired configuration. A network has kernel objects on a node while it
// has local endpoints, and briefly afterwards: recreating them would cost each short-lived workload
// 20 ms or more.
func Build(v View) datapath.Config {
	v.Local = slices.Clone(v.Local)
	c := new(Planner).Build(v)
	return *c.Flat()
}

// Build is like the function [Build], but leaves the entries of remote endpoints in groups, and sets
// unexported fields in v.Local. Afterwards, the caller must modify neither the result nor anything that
// v refers to, except for v.Local and v.Networks themselves.
func (p *Planner) Build(v View) datapath.Config {
	cluster := clusterView(v)
	changed, sharedChanged := changedNodes(p.cluster, cluster)
	previous := p.networks
	p.cluster = cluster
	p.networks = make(map[overlay.NetworkID]*plannedNetwork, len(v.Networks))

	workloads := rankEndpoints(v)
	pairs := uplinkPairs(v.Networks)
	local := endpointsByNetwork(v)

	// Use a stable order, because the result is compared with the previous one.
	var parts []*part
	var entries []datapath.RemoteEntries
	for _, id := range slices.Sorted(maps.Keys(local)) {
		n, known := v.Networks[id]
		lacksVTEP := n.Driver == overlay.DriverOverlay && !v.Nodes[v.Self].DataPath().IsValid()
		if !known || lacksVTEP {
			continue // the cluster state for it has not arrived yet
		}
		n.uplink = pairs[id]
		n.transit = v.transitSubnet()

		planned := cmp.Or(previous[id], new(plannedNetwork))
		inputs := planned.partInputs(v.Self, n)
		if planned.part == nil || sharedChanged || !planned.part.isFor(&inputs, local[id]) || inputs.involves(changed) {
			planned.part = newPart(cluster, inputs, local[id])
		}
		p.networks[id] = planned
		parts = append(parts, planned.part)

		if in := planned.part.remote; in != nil {
			if planned.remote == nil {
				planned.remote = newRemote()
			}
			planned.remote.update(in, &n)
			entries = append(entries, datapath.RemoteEntries{NS: in.ns, FDB: planned.remote.fdb, Neighbors: planned.remote.neighbors})
		}
	}

	c := p.join(v, parts)
	c.Remote = entries
	addBalancers(&c, v, workloads)
	p.addPolicies(&c, v, parts, sharedChanged || len(changed) > 0)
	return c
}

// partInputs returns n with only the remote endpoints and the services that its part depends on: the
// holders of shared addresses, the users of this node's egress IPs, and the services that publish ports.
func (p *plannedNetwork) partInputs(self overlay.NodeID, n Network) Network {
	servedHere := taggedEgressIPsOn(self, n.EgressIPs)
	if !reflect.DeepEqual(servedHere, p.egressIPs) {
		p.notable, p.egressIPs = claims.Filter{}, servedHere
	}
	n.Remote = p.notable.Where(n.Remote, func(c *overlay.Claim) bool {
		return len(c.Record.Taken) > 0 || len(selecting(servedHere, c.Record.Tags)) > 0
	})

	var published []*services.Service
	for _, s := range n.Services {
		if len(s.Publish) > 0 {
			published = append(published, s)
		}
	}
	n.Services = published
	return n
}

// clusterView returns v without the fields that no network's part depends on.
func clusterView(v View) View {
	v.Networks = nil
	v.Local = nil
	v.Listening = nil
	v.Routes = nil
	v.Tunnels = Tunnels{}
	v.HostAddrs = nil
	return v
}

// changedNodes returns the other nodes that differ between two views. If all is set, the views differ
// in something that every network depends on.
func changedNodes(a, b View) (nodes map[overlay.NodeID]bool, all bool) {
	nodes = map[overlay.NodeID]bool{}
	if immutable.SameMap(a.Nodes, b.Nodes) && immutable.SameMap(a.Numbers, b.Numbers) {
		a.Nodes, a.Numbers, b.Nodes, b.Numbers = nil, nil, nil, nil
	}

	var before, after overlay.NodeRecord
	for id := range a.Nodes {
		before, after = a.Nodes[id], b.Nodes[id]
		// No part depends on these fields.
		before.Number, before.Routes, before.FastPath = after.Number, after.Routes, after.FastPath
		if !reflect.DeepEqual(&before, &after) {
			nodes[id] = true
		}
	}
	for id := range b.Nodes {
		if _, known := a.Nodes[id]; !known {
			nodes[id] = true
		}
	}

	for id, old := range a.Numbers {
		if now, known := b.Numbers[id]; !known || now != old {
			nodes[id] = true
		}
	}
	for id := range b.Numbers {
		if _, known := a.Numbers[id]; !known {
			nodes[id] = true
		}
	}

	a.Nodes, a.Numbers, b.Nodes, b.Numbers = nil, nil, nil, nil
	return nodes, nodes[b.Self] || !reflect.DeepEqual(a, b)
}

// involves reports whether one of the nodes participates in the network or has a backend of a published port.
func (n *Network) involves(nodes map[overlay.NodeID]bool) bool {
	if len(nodes) == 0 {
		return false
	}

	for _, s := range n.Services {
		for i := range s.Backends {
			if nodes[s.Backends[i].Node] {
				return true
			}
		}
	}
	return slices.ContainsFunc(n.Participants, func(id overlay.NodeID) bool { return nodes[id] })
}

// newPart plans one network.
func newPart(v View, n Network, local []*Endpoint) *part {
	p := &part{network: n, local: make([]Endpoint, len(local))}
	for i, e := range local {
		p.local[i] = *e
	}
	if !p.hasLinks() {
		return p
	}

	c := &p.config
	if usesVXLAN := addNetwork(c, v, n, p.local); usesVXLAN {
		p.remote = newRemoteInputs(v, n, p.local)
		addIncomplete(c, v, n, p.local)
		if !n.Encrypted {
			p.allowedVTEPs = v.allowedVTEPs(n)
		}
	}

	for _, e := range p.local {
		addDefaultRoutes(c, n, e)
		addSubnetRoutes(c, n, e)
		addStaticRoutes(c, e)
	}
	if !n.Internal && !n.IsOnHostSegment() {
		c.PutTable(publishPorts(c, &p.host, v, n, p.local))
		p.egressSources = addEgressIPs(c, v, n, p.local)
	}
	if v.NoIPv6 && !NeedsIPv6(n.NetworkSpec) { // any other network must report the kernel's refusal
		omitIPv6(c)
	}
	return p
}

// hasLinks reports whether heddle creates the network's objects. A plugin creates its own.
func (p *part) hasLinks() bool { return !p.network.HasNoLinks() && !p.network.HasPluginDriver() }

// isFor reports whether the part was planned from these inputs.
func (p *part) isFor(n *Network, local []*Endpoint) bool {
	if len(local) != len(p.local) {
		return false
	}
	for i, e := range local {
		if !e.equal(&p.local[i]) {
			return false
		}
	}
	return n.equal(&p.network)
}

// equal reports whether two networks have the same part. Claims and services are immutable, so
// their pointers are compared. Only balancers depend on VIPs and AffinityVIPs.
func (n *Network) equal(o *Network) bool {
	return n.MTU == o.MTU && n.Missing.Nodes.Equal(o.Missing.Nodes) && maps.Equal(n.Missing.Ports, o.Missing.Ports) &&
		n.uplink == o.uplink && n.transit == o.transit &&
		slices.Equal(n.Participants, o.Participants) && slices.Equal(n.Remote, o.Remote) &&
		slices.Equal(n.Services, o.Services) && reflect.DeepEqual(n.EgressIPs, o.EgressIPs) &&
		reflect.DeepEqual(&n.Network, &o.Network)
}

// equal reports whether two endpoints are the same, apart from Labels, on which only balancers
// depend, and Observed, which isDefault summarizes.
func (e *Endpoint) equal(o *Endpoint) bool {
	return e.ID == o.ID && e.Network == o.Network && e.MAC == o.MAC && e.Namespace == o.Namespace &&
		e.NetnsName == o.NetnsName && e.IfName == o.IfName && e.Host == o.Host && e.Priority == o.Priority &&
		e.HandoverName == o.HandoverName && e.Detaching == o.Detaching && e.Tap == o.Tap &&
		e.Bandwidth == o.Bandwidth && e.Routing.Equal(o.Routing) && e.routing.Equal(o.routing) &&
		e.Device == o.Device && e.EngineRoutes == o.EngineRoutes && e.rank == o.rank && e.isDefault == o.isDefault &&
		slices.Equal(e.IPs, o.IPs) && slices.Equal(e.Tags, o.Tags) && slices.Equal(e.Publish, o.Publish) &&
		slices.Equal(e.AttachedTags, o.AttachedTags) &&
		slices.Equal(e.Allow.Addresses, o.Allow.Addresses) &&
		slices.Equal(e.Allow.Sources, o.Allow.Sources) && slices.Equal(e.Taken, o.Taken)
}

// join combines the networks' parts, and adds the objects that they share.
func (p *Planner) join(v View, parts []*part) datapath.Config {
	tunnels := p.tunnels.update(v, parts)
	c := p.joinRows(v, append(slices.Clip(parts), tunnels))
	c.WGPeers = slices.Clip(tunnels.config.WGPeers)
	c.Incomplete = concat(parts, func(p *part) []datapath.IncompleteNetwork { return p.config.Incomplete })

	c.Tables = concat(parts, func(p *part) []datapath.Table { return p.config.Tables })
	addHostTables(&c, v, parts)
	addHostEgressIPs(&c, parts)
	c.Tables = append(c.Tables, tunnels.config.Tables...)

	addDevices(&c, v, parts)
	return c
}

// joinRows returns a configuration with the objects of all parts, except tables and WireGuard peers.
func (p *Planner) joinRows(v View, parts []*part) datapath.Config {
	type config = *datapath.Config
	return datapath.Config{
		Namespaces: namespaces(parts, len(v.Local)),
		Links: p.links.join(parts, slices.Equal,
			func(c config) []datapath.Link { return c.Links }),
		SourceGuards: p.guards.join(parts,
			func(a, b []datapath.SourceGuard) bool { return reflect.DeepEqual(a, b) },
			func(c config) []datapath.SourceGuard { return c.SourceGuards }),
		Addresses: p.addresses.join(parts, slices.Equal,
			func(c config) []datapath.Address { return c.Addresses }),
		Neighbors: p.neighbors.join(parts, slices.Equal,
			func(c config) []datapath.Neighbor { return c.Neighbors }),
		FDB: p.fdb.join(parts, slices.Equal,
			func(c config) []datapath.FDBEntry { return c.FDB }),
		Routes: p.routes.join(parts, slices.Equal,
			func(c config) []datapath.Route { return c.Routes }),
		Rules: p.rules.join(parts, slices.Equal,
			func(c config) []datapath.Rule { return c.Rules }),
	}
}

// addHostTables adds the host's egress, published ports and VTEP allowlist, if a network needs them.
func addHostTables(c *datapath.Config, v View, parts []*part) {
	filter := datapath.Allowlist{Port: v.DataPathPort, MinVNI: overlay.MinVNI}
	var uplinks []datapath.Egress
	usesVXLAN := false
	for _, p := range parts {
		if !p.hasLinks() {
			continue
		}

		usesVXLAN = usesVXLAN || p.remote != nil
		filter.Allowed = append(filter.Allowed, p.allowedVTEPs...)
		if p.config.Egress != (datapath.Egress{}) {
			uplinks = append(uplinks, p.config.Egress)
		}
	}

	if len(uplinks) > 0 {
		c.Egress = hostEgress(v, uplinks)
		c.Tables = append(c.Tables, hostPorts(v, parts)) // after the networks that it forwards to
	}
	if usesVXLAN {
		c.Tables = append(c.Tables, filter)
	}
}

// namespaces returns the namespaces of the networks, each after those that heddle creates for its
// workloads.
func namespaces(parts []*part, workloads int) (all []datapath.Namespace) {
	if len(parts) > 0 {
		all = make([]datapath.Namespace, 0, len(parts)+workloads)
	}

	seen := make(map[string]bool, workloads)
	for _, p := range parts {
		for i := range p.local {
			if name := p.local[i].NetnsName; name != "" && !seen[name] {
				seen[name] = true
				all = append(all, datapath.Namespace{Name: name, Owner: NamespaceOwner(name)})
			}
		}
		all = append(all, p.config.Namespaces...)
	}
	return all
}

// concat returns the rows of all parts in a new list.
func concat[R any](parts []*part, of func(*part) []R) []R {
	lists := make([][]R, len(parts))
	for i, p := range parts {
		lists[i] = of(p)
	}
	return slices.Concat(lists...)
}

// rows holds the objects of one kind, by part and joined.
type rows[R any] struct {
	lists [][]R
	all   []R
}

// join returns the rows of all parts. If they are unchanged, it returns the same slice as before,
// which later stages need not compare. Appending to the result modifies nothing.
func (r *rows[R]) join(parts []*part, equal func(a, b []R) bool, of func(*datapath.Config) []R) []R {
	before := r.lists
	r.lists = make([][]R, len(parts))
	for i, p := range parts {
		r.lists[i] = of(&p.config)
	}

	unchanged := func(a, b []R) bool { return datapath.SameRows(a, b) || equal(a, b) }
	switch {
	case len(parts) == 1: // a large network is not copied
		r.all = r.lists[0]
	case !slices.EqualFunc(before, r.lists, unchanged):
		r.all = slices.Concat(r.lists...)
	}
	return slices.Clip(r.all)
}

// endpointsByNetwork groups the local endpoints by network, sorted by ID. It includes lingering
// networks that have none.
func endpointsByNetwork(v View) map[overlay.NetworkID][]*Endpoint {
	all := make(map[overlay.NetworkID][]*Endpoint, len(v.Networks))
	for i := range v.Local {
		e := &v.Local[i]
		all[e.Network] = append(all[e.Network], e)
	}
	for _, local := range all {
		slices.SortFunc(local, func(a, b *Endpoint) int { return cmp.Compare(a.ID, b.ID) })
	}

	for id := range v.Networks {
		if _, hasEndpoints := all[id]; !hasEndpoints && v.Networks[id].Linger {
			all[id] = nil
		}
	}
	return all
}
