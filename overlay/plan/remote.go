package plan

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/claims"
	"github.com/heddle-net/heddle/overlay/services"
)

// remoteGroups is the number of groups into which a network's remote endpoints are divided. A change
// to one endpoint plans its group again (decision 96).
const remoteGroups = 256

// groupOf returns the group of a MAC. Claims to the same MAC thus meet in one group.
func groupOf(mac overlay.MAC) int {
	var sum byte
	for _, b := range mac {
		sum = 31*sum + b
	}
	return int(sum)
}

// remoteInputs is what the rows of remote endpoints depend on, apart from their claims and the
// services. It is immutable.
type remoteInputs struct {
	remoteSettings
	tags      derivedTags
	vteps     map[overlay.NodeID]netip.Addr
	localMACs map[overlay.MAC]bool
	localIPs  map[netip.Addr]bool
	shared    map[overlay.EndpointID][]netip.Addr // the shared addresses that each endpoint holds
}

// remoteSettings holds the inputs that affect every endpoint.
type remoteSettings struct {
	ns        datapath.NS
	network   datapath.Owner
	self      overlay.NodeID
	floods    bool // the network has multicast
	linkLocal bool // endpoints need a neighbor entry for their link-local address
	hasPolicy bool
	routesAll bool // the policy needs the addresses of all endpoints, not only of backends
}

// newRemoteInputs returns the inputs for an overlay network.
func newRemoteInputs(v View, n Network, local []Endpoint) *remoteInputs {
	in := &remoteInputs{
		remoteSettings: remoteSettings{
			ns:      datapath.Namespace{Name: n.NamespaceName()}.NS(),
			network: datapath.Owner(n.ID),
			self:    v.Self,
			floods:  n.HasMulticast(),
			// Discovery protocols reply by unicast to the sender's link-local address.
			linkLocal: n.HasMulticast() && n.IPv6,
		},
		vteps: v.vteps(n),
		// The zero MAC would become the VXLAN device's default destination.
		localMACs: map[overlay.MAC]bool{{}: true},
		localIPs:  map[netip.Addr]bool{},
	}
	for _, e := range local {
		in.localMACs[e.MAC] = true
		for _, ip := range e.IPs {
			in.localIPs[ip] = true
		}
	}

	if n.Policy != nil {
		in.hasPolicy, in.routesAll = true, n.isAsymmetric() || hasVM(local)
		in.tags, in.shared = newDerivedTags(n.Policy), sharedAddrs(&n, local)
	}
	return in
}

// conflicts reports whether a claim conflicts with a local endpoint, as it does while the previous
// owner of an address still claims it.
func (in *remoteInputs) conflicts(r *overlay.Record) bool {
	return in.localMACs[r.MAC] || slices.ContainsFunc(r.IPs, func(ip netip.Addr) bool { return in.localIPs[ip] })
}

// affected returns a function that reports whether an endpoint may have other rows than with the
// earlier inputs, or nil if none has.
func (in *remoteInputs) affected(earlier *remoteInputs) func(*overlay.Record) bool {
	if earlier == nil || in.remoteSettings != earlier.remoteSettings || !slices.Equal(in.tags.selectors, earlier.tags.selectors) {
		return func(*overlay.Record) bool { return true }
	}

	sameVTEPs := maps.Equal(in.vteps, earlier.vteps)
	sameLocal := maps.Equal(in.localMACs, earlier.localMACs) && maps.Equal(in.localIPs, earlier.localIPs)
	sameShared := maps.EqualFunc(in.shared, earlier.shared, slices.Equal)
	if sameVTEPs && sameLocal && sameShared {
		return nil
	}
	return func(r *overlay.Record) bool {
		return !sameVTEPs && in.vteps[r.Owner] != earlier.vteps[r.Owner] ||
			!sameLocal && in.conflicts(r) != earlier.conflicts(r) ||
			!sameShared && !slices.Equal(in.shared[r.Endpoint], earlier.shared[r.Endpoint])
	}
}

// remote holds the rows of one network's remote endpoints, and what they were planned from.
type remote struct {
	inputs   *remoteInputs
	claims   []*overlay.Claim
	groups   [remoteGroups][]*overlay.Claim // claims, sorted within each group
	services []*services.Service
	backends map[overlay.EndpointID]int // the number of services that each endpoint backs
	stale    map[int]bool               // the groups to plan again
	behind   map[netip.Addr]int         // the number of FDB entries for each VTEP

	// The results are immutable. The last group of fdb holds the destinations of flooded frames.
	fdb       datapath.Groups[datapath.FDBEntry]
	neighbors datapath.Groups[datapath.Neighbor]
	members   datapath.Groups[datapath.PolicyMember]
}

func newRemote() *remote {
	return &remote{
		backends:  map[overlay.EndpointID]int{},
		stale:     map[int]bool{},
		behind:    map[netip.Addr]int{},
		fdb:       make(datapath.Groups[datapath.FDBEntry], remoteGroups+1),
		neighbors: make(datapath.Groups[datapath.Neighbor], remoteGroups),
		members:   make(datapath.Groups[datapath.PolicyMember], remoteGroups),
	}
}

// update plans the groups that are affected by a change to the network or the inputs.
func (r *remote) update(in *remoteInputs, n *Network) {
	r.updateClaims(n.Remote)
	if in.hasPolicy && !in.routesAll {
		r.updateBackends(n.Services)
	}
	r.updateInputs(in)
	if len(r.stale) == 0 {
		return
	}

	r.fdb, r.neighbors, r.members = slices.Clone(r.fdb), slices.Clone(r.neighbors), slices.Clone(r.members)
	floodsChanged := in.floods != (len(r.fdb[remoteGroups]) > 0)
	for i := range r.stale {
		before := r.fdb[i]
		r.planGroup(i)
		floodsChanged = r.countVTEPs(before, r.fdb[i]) || floodsChanged
	}
	clear(r.stale)

	if floodsChanged {
		r.fdb[remoteGroups] = in.floodEntries(slices.Collect(maps.Keys(r.behind)))
	}
}

func (r *remote) updateClaims(all []*overlay.Claim) {
	overlay.ClaimChanges(r.claims, all, func(before, after *overlay.Claim) {
		if before != nil {
			i := groupOf(before.Record.MAC)
			r.groups[i] = slices.DeleteFunc(r.groups[i], func(c *overlay.Claim) bool { return c == before })
			r.stale[i] = true
		}
		if after != nil {
			i := groupOf(after.Record.MAC)
			at, _ := slices.BinarySearchFunc(r.groups[i], after, overlay.CompareClaims)
			r.groups[i] = slices.Insert(r.groups[i], at, after)
			r.stale[i] = true
		}
	})
	r.claims = all
}

// updateBackends follows the services, because this node routes packets to their backends.
func (r *remote) updateBackends(all []*services.Service) {
	gained := map[overlay.EndpointID]int{}
	for i := range max(len(all), len(r.services)) {
		before, after := backendsAt(r.services, i), backendsAt(all, i)
		if datapath.SameRows(before, after) {
			continue
		}
		for j := range before {
			gained[before[j].Endpoint]--
		}
		for j := range after {
			gained[after[j].Endpoint]++
		}
	}
	r.services = all

	for id, n := range gained {
		if n == 0 {
			continue
		}
		if r.backends[id] += n; r.backends[id] == 0 {
			delete(r.backends, id)
		}
		for _, c := range claims.Of(r.claims, id) {
			r.stale[groupOf(c.Record.MAC)] = true
		}
	}
}

func backendsAt(all []*services.Service, i int) []services.Backend {
	if i >= len(all) {
		return nil
	}
	return all[i].Backends
}

func (r *remote) updateInputs(in *remoteInputs) {
	earlier := r.inputs
	if r.inputs = in; in == earlier {
		return
	}

	if isAffected := in.affected(earlier); isAffected != nil {
		for _, c := range r.claims {
			if isAffected(&c.Record) {
				r.stale[groupOf(c.Record.MAC)] = true
			}
		}
	}
}

// planGroup replaces the rows of one group.
func (r *remote) planGroup(i int) {
	in, group := r.inputs, r.groups[i]
	fdb := make([]datapath.FDBEntry, 0, len(group))
	neighbors := make([]datapath.Neighbor, 0, 2*len(group))
	var members []datapath.PolicyMember
	if in.hasPolicy {
		members = make([]datapath.PolicyMember, 0, len(group))
	}

	seen := make(map[overlay.MAC]bool, len(group))
	for _, claim := range group {
		record := &claim.Record
		if record.Owner == in.self || in.conflicts(record) {
			continue
		}
		if in.hasPolicy {
			members = append(members, in.policyMember(record, r.backends[record.Endpoint] > 0))
		}
		vtep, known := in.vteps[record.Owner]
		if !known {
			continue
		}

		mac, owner := datapath.MAC(record.MAC), datapath.Owner(record.Endpoint)
		addNeighbor := func(ip netip.Addr) {
			neighbors = append(neighbors, datapath.Neighbor{NS: in.ns, Link: BridgeName, IP: ip, MAC: mac, Owner: owner})
		}
		for _, ip := range record.IPs {
			addNeighbor(ip)
		}
		if seen[record.MAC] { // its node has reused the MAC before the removal has arrived
			continue
		}
		seen[record.MAC] = true
		fdb = append(fdb, datapath.FDBEntry{NS: in.ns, Link: DeviceName, MAC: mac, VTEP: vtep, Owner: owner})
		if in.linkLocal {
			addNeighbor(mac.LinkLocal())
		}
	}
	r.fdb[i], r.neighbors[i], r.members[i] = fdb, neighbors, members
}

// countVTEPs updates behind, and reports whether it has gained or lost a VTEP.
func (r *remote) countVTEPs(before, after []datapath.FDBEntry) (changed bool) {
	for i := range after {
		r.behind[after[i].VTEP]++
		changed = changed || r.behind[after[i].VTEP] == 1
	}
	for i := range before {
		vtep := before[i].VTEP
		if r.behind[vtep]--; r.behind[vtep] == 0 {
			delete(r.behind, vtep)
			changed = true
		}
	}
	return changed
}
