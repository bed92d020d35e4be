package plan

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// EgressIP is an egress IP with its current gateways.
type EgressIP struct {
	overlay.EgressIP
	Gateways [2]overlay.NodeID // for IPv4 and IPv6; "" if there is none
}

// EgressIPOwner owns the host's side of egress IPs.
const EgressIPOwner datapath.Owner = "egress-ips"

// egressPools hold one intermediate address for each egress IP, by which a gateway's host
// recognizes its traffic. They are outside the uplink pools, which the host would masquerade.
var egressPools = [2]netip.Prefix{
	overlay.EgressSubnet, netip.MustParsePrefix("fd68:6564:646c:66::/64"),
}

// egressExempt lists the destinations that never use a gateway. From another node, the first would
// reach the wrong machine's cloud metadata.
var egressExempt = []netip.Prefix{netip.MustParsePrefix("169.254.0.0/16"), uplinkPool6}

// addEgressIPs adds the rules for a network's egress IPs, and returns the host's translations.
func addEgressIPs(c *datapath.Config, v View, n Network, local []Endpoint) []datapath.UplinkSource {
	if len(n.EgressIPs) == 0 {
		return nil
	}

	tagged := slices.DeleteFunc(slices.Clone(n.EgressIPs), func(ip EgressIP) bool { return len(ip.Tags) == 0 })
	servedHere := taggedEgressIPsOn(v.Self, n.EgressIPs)

	table := datapath.EgressIPs{
		NS:         datapath.Namespace{Name: n.NamespaceName()}.NS(),
		Owner:      datapath.Owner(n.ID),
		Bridge:     BridgeName,
		Device:     DeviceName,
		Uplink:     UplinkName,
		GatewayMAC: GatewayMAC,
		Exempt:     egressExempt,
		Rules:      v.egressRules(n),
	}
	if len(tagged) > 0 {
		table.Workloads = localEgressWorkloads(tagged, local)
	}
	if len(servedHere) > 0 {
		table.Workloads = append(table.Workloads, remoteEgressWorkloads(servedHere, n.Remote)...)
	}
	c.PutTable(table)

	return routeEgressSources(c, v, n)
}

// taggedEgressIPsOn returns the egress IPs that select workloads by tags, and of which a node is a gateway.
func taggedEgressIPsOn(node overlay.NodeID, all []EgressIP) (served []EgressIP) {
	for _, ip := range all {
		if len(ip.Tags) > 0 && slices.Contains(ip.Gateways[:], node) {
			served = append(served, ip)
		}
	}
	return served
}

// localEgressWorkloads returns the local endpoints that may send, each with the egress IPs that
// select it.
func localEgressWorkloads(tagged []EgressIP, local []Endpoint) (all []datapath.EgressWorkload) {
	for _, e := range local {
		selected := selecting(tagged, e.Tags)
		if len(selected) < len(selecting(tagged, e.AttachedTags)) {
			continue // a revoked tag must not let its traffic leave with the node's address
		}
		all = append(all, datapath.EgressWorkload{MAC: datapath.MAC(e.MAC), IPs: e.IPs, Selected: selected})
	}
	return all
}

// remoteEgressWorkloads returns the remote endpoints that one of the given egress IPs selects.
func remoteEgressWorkloads(tagged []EgressIP, remote []*overlay.Claim) (all []datapath.EgressWorkload) {
	for _, claim := range remote {
		if selected := selecting(tagged, claim.Record.Tags); len(selected) > 0 {
			all = append(all, datapath.EgressWorkload{IPs: claim.Record.IPs, Selected: selected})
		}
	}
	return all
}

// routeEgressSources adds the host's routes to the intermediate addresses of the egress IPs that this
// node is the gateway of, and returns their translations.
func routeEgressSources(c *datapath.Config, v View, n Network) (sources []datapath.UplinkSource) {
	for _, ip := range n.EgressIPs {
		for _, addr := range ip.Addresses {
			family := familyIndex(addr)
			if ip.Gateways[family] != v.Self {
				continue
			}

			intermediate := nthAddr(egressPools[family], int(ip.Number))
			sources = append(sources, datapath.UplinkSource{Inner: intermediate, Source: addr})
			c.Routes = append(c.Routes, datapath.Route{
				Link: UplinkHostName(n.ID), Prefix: hostPrefix(intermediate), Via: uplinkInner(n)[family],
				Pinned: true, Metric: routeMetric, Owner: datapath.Owner(n.ID),
			})
		}
	}
	return sources
}

// selecting returns the numbers of the egress IPs that select a workload with the given tags.
func selecting(all []EgressIP, tags []string) (numbers []uint8) {
	for _, e := range all {
		if e.Selects(tags) {
			numbers = append(numbers, e.Number)
		}
	}
	return numbers
}

// egressRules returns a network's rules in order of precedence: the longest destination prefix,
// then egress IPs with tags, then the name. Rejections come last, because another egress IP may
// serve their address family.
func (v View) egressRules(n Network) (rules []datapath.EgressRule) {
	for _, e := range n.EgressIPs {
		destinations := e.To
		if len(destinations) == 0 {
			destinations = []netip.Prefix{
				defaultPrefix(netip.IPv4Unspecified()), defaultPrefix(netip.IPv6Unspecified()),
			}
		}
		for _, to := range destinations {
			rules = append(rules, v.egressRule(n, e, to))
		}
	}

	slices.SortStableFunc(rules, func(a, b datapath.EgressRule) int {
		return cmp.Or(
			boolToInt(a.Action == datapath.EgressReject)-boolToInt(b.Action == datapath.EgressReject),
			b.To.Bits()-a.To.Bits(),
			boolToInt(a.All)-boolToInt(b.All),
			cmp.Compare(a.Name, b.Name),
		)
	})
	return rules
}

// egressRule returns an egress IP's rule for one destination prefix.
func (v View) egressRule(n Network, e EgressIP, to netip.Prefix) datapath.EgressRule {
	family := familyIndex(to.Addr())
	gateway := e.Gateways[family]
	source, served := e.Address(to.Addr().Is4())

	rule := datapath.EgressRule{Name: e.Name, Number: e.Number, All: len(e.Tags) == 0, To: to}
	switch {
	case !served:
		rule.Action = datapath.EgressReject
	case gateway == v.Self:
		rule.Action = datapath.EgressTranslate
		if source.IsValid() {
			rule.Inner = nthAddr(egressPools[family], int(e.Number))
		}
	case slices.Contains(n.Participants, gateway) && v.repliesViaIngress(gateway):
		rule.Action = datapath.EgressForward
		rule.Mark = v.mark(gateway)
	}
	return rule
}

// isEgressGateway reports whether the node forwards other nodes' traffic out of the network.
func (n Network) isEgressGateway(id overlay.NodeID) bool {
	return slices.ContainsFunc(n.EgressIPs, func(e EgressIP) bool { return slices.Contains(e.Gateways[:], id) })
}

// addHostEgressIPs adds the host's translations for the egress IPs of which this node is the gateway.
func addHostEgressIPs(c *datapath.Config, parts []*part) {
	sources := concat(parts, func(p *part) []datapath.UplinkSource { return p.egressSources })
	if len(sources) > 0 {
		c.Tables = append(c.Tables, datapath.EgressIPs{Owner: EgressIPOwner, Sources: sources, Pools: egressPools[:]})
	}
}
