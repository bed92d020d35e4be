package plan

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
)

// notOutside are the ranges that the selector "outside" excludes in every network. Cloud metadata
// services are link-local.
var notOutside = []netip.Prefix{
	netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("fe80::/10"),
	netip.MustParsePrefix("fd68:6564:646c::/48"),
}

// policies holds the policies of the last configuration, without their remote members.
type policies struct {
	byNetwork map[overlay.NetworkID]plannedPolicy
	hosts     []netip.Addr // see View.hostAddrs
	ownAddrs  []netip.Addr // the View.HostAddrs that hosts includes
}

// plannedPolicy is a policy with its inputs.
type plannedPolicy struct {
	datapath.Policy
	part *part
}

// addPolicies adds the policy of each network that has one. It must run after the namespaces are
// complete.
func (p *Planner) addPolicies(c *datapath.Config, v View, parts []*part, nodesChanged bool) {
	parts = slices.DeleteFunc(slices.Clone(parts), func(part *part) bool {
		return part.network.Policy == nil || !part.hasLinks() || part.network.IsOnHostSegment()
	})
	last := p.policies
	p.policies = policies{}
	if len(parts) == 0 {
		return
	}

	next := policies{byNetwork: map[overlay.NetworkID]plannedPolicy{}, hosts: last.hosts, ownAddrs: v.HostAddrs}
	if nodesChanged || last.byNetwork == nil || !slices.Equal(last.ownAddrs, v.HostAddrs) {
		next.hosts = v.hostAddrs()
	}
	sameHosts := datapath.SameRows(last.hosts, next.hosts) || slices.Equal(last.hosts, next.hosts)

	masqueraded := datapath.MasqueradedClients{Owner: PublishOwner, Uplinks: UplinkPrefix, Hosts: next.hosts}
	for _, part := range parts {
		n := &part.network
		planned := last.byNetwork[n.ID]
		if planned.part != part || !sameHosts {
			planned = plannedPolicy{Policy: datapath.NewPolicy(policySpec(v, n, part.local, next.hosts)), part: part}
		}
		next.byNetwork[n.ID] = planned

		planned.Forwards = slices.ContainsFunc(c.Namespaces, func(s datapath.Namespace) bool {
			return s.Name == n.NamespaceName() && s.Forwards
		})
		if remote := p.networks[n.ID].remote; remote != nil {
			planned.Remote = remote.members
		}
		c.Tables = append(c.Tables, planned.Policy)
		masqueraded.Filters = append(masqueraded.Filters, clientFilters(&planned.Policy, part)...)
	}
	if len(masqueraded.Filters) > 0 {
		c.Tables = append(c.Tables, masqueraded)
	}
	p.policies = next
}

// hostAddrs returns the known addresses of all nodes, sorted.
func (v View) hostAddrs() []netip.Addr {
	all := slices.Concat(v.HostAddrs, []netip.Addr{v.Underlay, v.Nodes[v.Self].Private})
	for _, r := range v.Nodes {
		all = append(all, r.Control.Addr(), r.Gossip.Addr(), r.DataPath4, r.DataPath6, r.AltSource)
	}

	for i, a := range all {
		all[i] = a.Unmap().WithZone("")
	}
	all = slices.DeleteFunc(all, func(a netip.Addr) bool { return !a.IsValid() })
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// policySpec returns a network's policy in the terms of the data path.
func policySpec(v View, n *Network, local []Endpoint, hosts []netip.Addr) datapath.PolicySpec {
	spec := datapath.PolicySpec{
		NS:      datapath.Namespace{Name: n.NamespaceName()}.NS(),
		Owner:   datapath.Owner(n.ID),
		Audit:   !n.Policy.Enforced(),
		Rules:   policyRules(n.Policy),
		Uplink:  UplinkName,
		Gateway: GatewayMAC,
		Routers: []datapath.MAC{GatewayMAC},
		Transit: []netip.Prefix{n.transit, overlay.TransitSubnet6},
		Inside:  slices.Concat(notOutside, []netip.Prefix{n.transit}),
		Hosts:   slices.Clone(hosts),
	}
	for _, inner := range uplinkInner(*n) { // the host's own connections come from the other end
		spec.Hosts = append(spec.Hosts, inner.Prev())
	}
	for _, id := range n.Participants {
		if id != v.Self {
			spec.Routers = append(spec.Routers, routerMAC(id))
		}
	}

	for _, subnet := range n.Subnets {
		spec.Inside = append(spec.Inside, subnet.Prefix)
		spec.Subnets = append(spec.Subnets, subnet.Prefix)
	}
	spec.Asymmetric = n.isAsymmetric()
	spec.Members = localMembers(n, local)
	return spec
}

// isAsymmetric returns the value of [datapath.PolicySpec.Asymmetric].
func (n *Network) isAsymmetric() bool {
	var subnetsPerFamily [2]int
	for _, subnet := range n.Subnets {
		subnetsPerFamily[familyIndex(subnet.Prefix.Addr())]++
	}
	return max(subnetsPerFamily[0], subnetsPerFamily[1]) > 1
}

func hasVM(local []Endpoint) bool {
	return slices.ContainsFunc(local, func(e Endpoint) bool { return e.Namespace.IsVM() })
}

// sharedAddrs returns the shared addresses that each endpoint holds.
func sharedAddrs(n *Network, local []Endpoint) map[overlay.EndpointID][]netip.Addr {
	shared := map[overlay.EndpointID][]netip.Addr{}
	owners := AddressOwners(n.Network, local, n.Remote)
	for _, ip := range n.Allow.Addresses {
		if owner, exists := owners[ip]; exists {
			shared[owner.Endpoint] = append(shared[owner.Endpoint], ip)
		}
	}
	return shared
}

// localMembers returns the policy's members on this node.
func localMembers(n *Network, local []Endpoint) []datapath.PolicyMember {
	shared, derived := sharedAddrs(n, local), newDerivedTags(n.Policy)
	all := make([]datapath.PolicyMember, 0, len(local))
	for _, e := range local {
		addrs := slices.Concat(e.IPs, shared[e.ID])
		if n.Driver != overlay.DriverOverlay { // a bridge network does not track the current owner
			addrs = append(addrs, e.Allow.Within(n.Allow).Addresses...)
		}
		tags := derived.addTo(e.Tags, access.IgnoredTags(e.AttachedTags, e.Tags))
		all = append(all, datapath.PolicyMember{
			MAC: datapath.MAC(e.MAC), Tags: tags, Port: PortName(e.ID), Addrs: addrs,
		})
	}
	return all
}

// policyMember returns a remote endpoint as a member of the policy.
func (in *remoteInputs) policyMember(r *overlay.Record, isBackend bool) datapath.PolicyMember {
	member := datapath.PolicyMember{MAC: datapath.MAC(r.MAC), Tags: in.tags.addTo(r.Tags, r.IgnoredTags)}
	if in.routesAll || isBackend {
		member.Addrs = r.IPs
		if shared := in.shared[r.Endpoint]; len(shared) > 0 {
			member.Addrs = slices.Concat(r.IPs, shared)
		}
	}
	return member
}

var policyProtocols = map[string]uint8{"tcp": 6, "udp": 17, "sctp": 132, overlay.ProtoICMP: datapath.ProtoPing}

func policyRules(p *overlay.NetworkPolicy) []datapath.PolicyRule {
	all := make([]datapath.PolicyRule, len(p.Allow))
	for i, r := range p.Allow {
		all[i].From, all[i].To = policySelectors(r.From, false), policySelectors(r.To, r.Private)
		if len(r.Ports) == 0 {
			all[i].Ports = []datapath.PortRange{{}}
		}

		for _, port := range r.Ports {
			ports := datapath.PortRange{Proto: policyProtocols[port.Proto], First: port.First, Last: port.Last}
			if port.First == 1 && port.Last == 65535 {
				ports.First, ports.Last = 0, 0
			}
			if ports.Proto != 0 { // a protocol from a newer version allows nothing
				all[i].Ports = append(all[i].Ports, ports)
			}
		}
	}
	return all
}

var selectorKinds = map[overlay.SelectorKind]datapath.SelectorKind{
	overlay.SelectAny: datapath.SelectMember, overlay.SelectTag: datapath.SelectTag,
	overlay.SelectHost: datapath.SelectHost, overlay.SelectOutside: datapath.SelectOutside,
	overlay.SelectCIDR: datapath.SelectPrefix, overlay.SelectDNS: datapath.SelectName,
}

func policySelectors(list []overlay.Selector, private bool) (all []datapath.Selector) {
	for _, s := range list {
		if s.HasConditions() {
			all = append(all, narrowedSelectors(s)...)
			continue
		}

		kind, known := selectorKinds[s.Kind]
		if kind == datapath.SelectName && private {
			s.Name += datapath.PrivateSuffix
		}
		if known {
			all = append(all, datapath.Selector{Kind: kind, Name: s.Name, Prefix: s.Prefix})
		}
	}
	return all
}
