package plan

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// callers wants the ways by which answers go back to the nodes that clients have called, in a
// network with a port on every node. They follow from the managers' facts alone, so that a daemon
// that has just started wants what stands.
func (v View) callers(c *datapath.Config, ns datapath.NS, n Network) (out datapath.Callers) {
	ingress := slices.ContainsFunc(n.Services,
		func(s *services.Service) bool { return s.Ingress() })
	if !ingress || v.mark(v.Self) == 0 {
		return out
	}
	owner := datapath.Owner(n.ID)
	out = datapath.Callers{
		Device: DeviceName, Self: v.transitAddrs(v.Self),
		Local: []netip.Prefix{uplinkPool4, uplinkPool6},
	}
	rules := func(mark uint16) {
		for _, a := range out.Self {
			c.Rules = append(c.Rules, datapath.Rule{
				RuleKey: datapath.RuleKey{NS: ns, IPv6: a.Is6(), Mark: mark}, Owner: owner,
			})
		}
	}
	rules(0)
	for _, id := range n.Participants {
		mark := v.mark(id)
		if id == v.Self || mark == 0 {
			continue
		}
		out.Nodes = append(out.Nodes,
			datapath.Caller{MAC: routerMAC(id), Mark: mark, Transit: v.transitAddrs(id)})
		c.Neighbors = append(c.Neighbors, datapath.Neighbor{
			NS: ns, Link: DeviceName, IP: nextHop(id), MAC: routerMAC(id), Owner: owner,
		})
		rules(mark)
		for _, a := range out.Self {
			c.Routes = append(c.Routes, datapath.Route{
				NS: ns, Link: DeviceName, Prefix: anywhere(a), Via: nextHop(id), Mark: mark,
				Metric: routeMetric, Owner: owner,
			})
		}
	}
	return out
}

// mark is that of the connections that a node brings: its number, or 0 where that is too high for a
// zone of connection tracking.
func (v View) mark(id overlay.NodeID) uint16 {
	if n := v.Numbers[id]; n < datapath.GuestMark {
		return uint16(n)
	}
	return 0
}

// nextHop stands for a node in routes of both families over the VXLAN device. What takes them has
// this node's router MAC as its source; by the bridge it would have the gateway's, which all have.
func nextHop(id overlay.NodeID) netip.Addr { return routerMAC(id).LinkLocal() }

// answersThroughSelf says whether another node sends back here what answers this node's clients. An
// older build would send it out by its own uplink.
func (v View) answersThroughSelf(id overlay.NodeID) bool {
	return v.mark(v.Self) != 0 && v.mark(id) != 0 &&
		v.Nodes[id].Hello.Level() >= overlay.IngressLevel
}
