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

// egressIPOwner owns the host's side of egress IPs.
const egressIPOwner datapath.Owner = "egress-ips"

// egressPools hold one intermediate address for each egress IP, by which a gateway's host
// recognizes its traffic. They are outside the uplink pools, which the host would masquerade.
var egressPools = [2]netip.Prefix{
	overlay.EgressSubnet, netip.MustParsePrefix("fd68:6564:646c:66::/64"),
}

// egressExempt lists the destinations that never use a gateway. From another node, the first would
// reach the wrong machine's cloud metadata.
var egressExempt = []netip.Prefix{netip.MustParsePrefix("169.254.0.0/16"), uplinkPool6}

// addEgressIPs adds the rules for a network's egress IPs, and returns the host's translations.
func addEgressIPs(c *datapath.Config, v View, n Network, local []Endpoint) (sources []datapath.UplinkSource) {
	if len(n.EgressIPs) == 0 {
		return nil
	}
	e := datapath.EgressIPs{
		NS: datapath.Namespace{Name: n.NamespaceName()}.NS(), Owner: datapath.Owner(n.ID),
		Bridge: BridgeName, Device: DeviceName, Uplink: UplinkName, GatewayMAC: GatewayMAC,
		Exempt: egressExempt, Rules: v.egressRules(n),
	}
	var tagged, servedHere []EgressIP
	for _, ip := range n.EgressIPs {
		if len(ip.Tags) > 0 {
			tagged = append(tagged, ip)
			if slices.Contains(ip.Gateways[:], v.Self) {
				servedHere = append(servedHere, ip)
			}
		}
		for _, a := range ip.Addresses {
			if family := boolToInt(a.Is6()); ip.Gateways[family] == v.Self {
				inner := nthAddr(egressPools[family], int(ip.Number))
				sources = append(sources, datapath.UplinkSource{Inner: inner, Source: a})
				c.Routes = append(c.Routes, datapath.Route{
					Link: UplinkHostName(n.ID), Prefix: netip.PrefixFrom(inner, inner.BitLen()),
					Via: uplinkInner(n)[family], Pinned: true, Metric: routeMetric, Owner: e.Owner,
				})
			}
		}
	}
	if len(tagged) > 0 {
		for _, w := range local {
			selected := selecting(tagged, w.Tags)
			if len(selected) < len(selecting(tagged, w.AttachedTags)) {
				continue // a revoked tag must not let its traffic leave with the node's address
			}
			e.Workloads = append(e.Workloads, datapath.EgressWorkload{MAC: datapath.MAC(w.MAC), IPs: w.IPs, Selected: selected})
		}
	}
	if len(servedHere) > 0 {
		e.Partial = n.Unsettled
		for _, claim := range n.Remote {
			if selected := selecting(servedHere, claim.Record.Tags); len(selected) > 0 {
				e.Workloads = append(e.Workloads, datapath.EgressWorkload{IPs: claim.Record.IPs, Selected: selected})
			}
		}
	}
	c.PutTable(e)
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
			destinations = []netip.Prefix{defaultPrefix(netip.IPv4Unspecified()), defaultPrefix(netip.IPv6Unspecified())}
		}
		for _, to := range destinations {
			r := datapath.EgressRule{Name: e.Name, Number: e.Number, All: len(e.Tags) == 0, To: to}
			family := boolToInt(to.Addr().Is6())
			source, served := e.Address(to.Addr().Is4())
			switch gateway := e.Gateways[family]; {
			case !served:
				r.Action = datapath.EgressReject
			case gateway == v.Self:
				r.Action = datapath.EgressTranslate
				if source.IsValid() {
					r.Inner = nthAddr(egressPools[family], int(e.Number))
				}
			case slices.Contains(n.Participants, gateway) && v.repliesViaIngress(gateway):
				r.Action, r.Mark = datapath.EgressForward, v.mark(gateway)
			}
			rules = append(rules, r)
		}
	}
	slices.SortStableFunc(rules, func(a, b datapath.EgressRule) int {
		return cmp.Or(boolToInt(a.Action == datapath.EgressReject)-boolToInt(b.Action == datapath.EgressReject),
			b.To.Bits()-a.To.Bits(), boolToInt(a.All)-boolToInt(b.All), cmp.Compare(a.Name, b.Name))
	})
	return rules
}

// isEgressGateway reports whether the node forwards other nodes' traffic out of the network.
func (n Network) isEgressGateway(id overlay.NodeID) bool {
	return slices.ContainsFunc(n.EgressIPs, func(e EgressIP) bool { return slices.Contains(e.Gateways[:], id) })
}

// addHostEgressIPs adds the host's translations for the egress IPs of which this node is the gateway.
func addHostEgressIPs(c *datapath.Config, parts []*part) {
	sources := concat(parts, func(p *part) []datapath.UplinkSource { return p.egressSources })
	if len(sources) > 0 {
		c.Tables = append(c.Tables, datapath.EgressIPs{Owner: egressIPOwner, Sources: sources, Pools: egressPools[:]})
	}
}
