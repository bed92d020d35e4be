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

// policies holds the policies of the last configuration, by network.
type policies map[overlay.NetworkID]plannedPolicy

// plannedPolicy is a policy with its inputs.
type plannedPolicy struct {
	datapath.Policy
	part  *part
	hosts []netip.Addr
}

// add adds the policy of each network that has one. It must run after the namespaces are complete.
func (last *policies) add(c *datapath.Config, v View, parts []*part) {
	var next policies
	var hosts []netip.Addr
	for _, p := range parts {
		n := &p.network
		if n.Policy == nil || !p.hasLinks() || n.IsOnHostSegment() {
			continue
		}
		if next == nil {
			next = policies{}
			hosts = v.hostAddrs()
		}

		planned := (*last)[n.ID]
		if planned.part != p || !slices.Equal(planned.hosts, hosts) {
			policy := datapath.NewPolicy(policySpec(v, n, p.local, hosts))
			planned = plannedPolicy{Policy: policy, part: p, hosts: hosts}
		}
		planned.Forwards = slices.ContainsFunc(c.Namespaces, func(s datapath.Namespace) bool {
			return s.Name == n.NamespaceName() && s.Forwards
		})

		next[n.ID] = planned
		c.Tables = append(c.Tables, planned.Policy)
	}
	*last = next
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
		Partial: n.Partial,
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

	var subnetsPerFamily [2]int
	for _, subnet := range n.Subnets {
		spec.Inside = append(spec.Inside, subnet.Prefix)
		spec.Subnets = append(spec.Subnets, subnet.Prefix)
		subnetsPerFamily[familyIndex(subnet.Prefix.Addr())]++
	}
	spec.Asymmetric = n.SpansNodes() && max(subnetsPerFamily[0], subnetsPerFamily[1]) > 1

	hasVM := slices.ContainsFunc(local, func(e Endpoint) bool { return e.Namespace.IsVM() })
	spec.Members = policyMembers(n, local, spec.Asymmetric || hasVM)
	return spec
}

// policyMembers returns the network's endpoints. Local ones come first, and so take precedence over
// a stale claim to their MAC or address. Unless routeAll is set, this node routes to a remote
// endpoint only if it is a backend.
func policyMembers(n *Network, local []Endpoint, routeAll bool) []datapath.PolicyMember {
	shared := map[overlay.EndpointID][]netip.Addr{}
	owners := AddressOwners(n.Network, local, n.Remote)
	for _, ip := range n.Allow.Addresses {
		if owner, exists := owners[ip]; exists {
			shared[owner.Endpoint] = append(shared[owner.Endpoint], ip)
		}
	}

	derived := newDerivedTags(n.Policy)
	all := make([]datapath.PolicyMember, 0, len(local)+len(n.Remote))
	for _, e := range local {
		addrs := slices.Concat(e.IPs, shared[e.ID])
		if n.Driver != overlay.DriverOverlay { // a bridge network does not track the current owner
			addrs = append(addrs, e.Allow.Within(n.Allow).Addresses...)
		}
		tags := derived.addTo(e.Tags, access.IgnoredTags(e.AttachedTags, e.Tags))
		all = append(all, datapath.PolicyMember{
			MAC: datapath.MAC(e.MAC), Tags: tags, Port: PortName(e.ID), VM: e.Namespace.IsVM(), Addrs: addrs,
		})
	}

	backends := map[netip.Addr]bool{}
	for _, s := range n.Services {
		for _, b := range s.Backends {
			for _, ip := range b.IPs {
				backends[ip] = true
			}
		}
	}
	for _, claim := range n.Remote {
		record := &claim.Record
		member := datapath.PolicyMember{MAC: datapath.MAC(record.MAC), Tags: derived.addTo(record.Tags, record.IgnoredTags)}
		if routeAll || slices.ContainsFunc(record.IPs, func(ip netip.Addr) bool { return backends[ip] }) {
			member.Addrs = slices.Concat(record.IPs, shared[record.Endpoint])
		}
		all = append(all, member)
	}
	return all
}

func policyRules(p *overlay.NetworkPolicy) []datapath.PolicyRule {
	const tcp, udp, sctp = 6, 17, 132
	protocols := map[string]uint8{"tcp": tcp, "udp": udp, "sctp": sctp, overlay.ProtoICMP: datapath.ProtoPing}

	all := make([]datapath.PolicyRule, len(p.Allow))
	for i, r := range p.Allow {
		all[i].From, all[i].To = policySelectors(r.From, false), policySelectors(r.To, r.Private)
		if len(r.Ports) == 0 {
			all[i].Ports = []datapath.PortRange{{}}
		}

		for _, port := range r.Ports {
			ports := datapath.PortRange{Proto: protocols[port.Proto], First: port.First, Last: port.Last}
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
