package plan

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// UplinkPrefix begins the names of the host's ends of uplinks.
const UplinkPrefix = "hd-"

// routeMetric is that of a workload's default route by its first network; lower ones are the
// workload's own affair, and win.
const routeMetric = 26724

// ForeignMetric is that of the default routes that others' drivers want, which stay as they were
// made. Heddle's own are before them, or by a lower priority behind them.
const ForeignMetric = routeMetric + 1000

// Egress is what uplinks want of the host.
func Egress() datapath.Egress {
	return datapath.Egress{Uplinks: UplinkPrefix, Pool4: uplinkPool4, Pool6: uplinkPool6}
}

// inside are the links by which the host itself is in networks.
func inside(v View) datapath.List[string] {
	var links []string
	for _, e := range v.Local {
		if e.Host && e.IfName != "" {
			links = append(links, e.IfName)
		}
	}
	slices.Sort(links)
	return datapath.ListOf(links...)
}

// UplinkHostName is the name of the host's end of a network's uplink.
func UplinkHostName(id overlay.NetworkID) string {
	return UplinkPrefix + string(id)[:min(len(id), 10)]
}

// uplink wants the way out of a network: a link to the host, and the default route over it.
func uplink(c *datapath.Config, ns datapath.NS, mtu int, n Network, v View) {
	owner, far := datapath.Owner(n.ID), UplinkHostName(n.ID)
	near, host := derived(string(n.ID)), derived(string(n.ID))
	host[0] = 0xfa
	c.Links = append(c.Links, datapath.Link{
		NS: ns, Name: UplinkName, Owner: owner, Kind: datapath.Veth, MAC: near, MTU: mtu,
		Peer: datapath.Peer{Name: far, MAC: host, MTU: mtu, Owner: owner},
	})
	index := n.uplink
	for _, pool := range []netip.Prefix{uplinkPool4, uplinkPool6} {
		bits := pool.Addr().BitLen() - 1
		first := nth(pool, 2*index)
		c.Addresses = append(c.Addresses,
			datapath.Address{Link: far, Prefix: netip.PrefixFrom(first, bits), Owner: owner},
			datapath.Address{
				NS: ns, Link: UplinkName, Prefix: netip.PrefixFrom(first.Next(), bits),
				Owner: owner,
			})
		// IPv6 would resolve nothing in the first seconds, for lack of an address that is usable
		// already
		c.Neighbors = append(c.Neighbors,
			datapath.Neighbor{Link: far, IP: first.Next(), MAC: near, Owner: owner},
			datapath.Neighbor{NS: ns, Link: UplinkName, IP: first, MAC: host, Owner: owner})
		c.Routes = append(c.Routes, datapath.Route{
			NS: ns, Link: UplinkName,
			Prefix: anywhere(pool.Addr()), Via: first, Metric: routeMetric, Owner: owner,
		}, datapath.Route{
			Link: far, Prefix: netip.PrefixFrom(first.Next(), first.BitLen()), Pinned: true,
			Metric: routeMetric, Owner: owner,
		})
	}
	// By this the host's programs get answers from published ports of ::1. No two uplinks have one
	// metric.
	c.Routes = append(c.Routes,
		datapath.Route{
			Link: far, Prefix: netip.PrefixFrom(netip.IPv6Loopback(), 128),
			Metric: routeMetric + index, Owner: owner,
		})
	// what is for the network never leaves it, also when its bridge has lost its address
	for _, s := range n.Subnets {
		c.Routes = append(c.Routes, datapath.Route{
			NS: ns, Link: datapath.Nowhere, Prefix: s.Prefix,
			Metric: routeMetric, Owner: owner,
		})
	}
	out := Egress()
	out.Sources, out.Subnets = c.Egress.Sources, c.Egress.Subnets
	for i, near := range uplinkNear(n) {
		if as := n.Source(i == 0); as.IsValid() {
			out.Sources = out.Sources.With(datapath.UplinkSource{Near: near, Source: as})
		}
	}
	for _, s := range n.Subnets {
		out.Subnets = out.Subnets.With(s.Prefix.Masked())
	}
	c.Egress = out
}

// leave wants an endpoint's default routes, through the gateway of its network.
func leave(c *datapath.Config, n Network, e Endpoint, rank int) {
	if n.Internal || e.Host || e.Handed != "" || e.Namespace.IsVM() {
		return
	}
	for _, ip := range e.IPs {
		if s, ok := n.SubnetOf(ip); ok {
			if n.IsReachedByRoutes() { // who asks nobody for MACs has no use for a next hop
				s.Gateway = netip.Addr{}
			}
			c.Routes = append(c.Routes, datapath.Route{
				NS: e.Namespace, Link: e.IfName, Prefix: anywhere(ip), Via: s.Gateway,
				Metric: routeMetric + rank, Owner: datapath.Owner(e.ID), WithLink: e.EngineRoutes,
			})
		}
	}
}

func anywhere(a netip.Addr) netip.Prefix {
	if a.Is4() {
		return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	}
	return netip.PrefixFrom(netip.IPv6Unspecified(), 0)
}

// ranks orders the endpoints of each namespace by priority, then by the names of their networks:
// the first has the default route that counts.
func ranks(v View) map[overlay.EndpointID]int {
	byNS := map[datapath.NS][]Endpoint{}
	for _, e := range v.Local {
		byNS[e.Namespace] = append(byNS[e.Namespace], e)
	}
	out := map[overlay.EndpointID]int{}
	for _, eps := range byNS {
		place := func(e Endpoint) overlay.RouteRank {
			return overlay.RouteRank{
				Priority: e.Priority, Network: v.Networks[e.Network].Name,
				Endpoint: e.ID,
			}
		}
		slices.SortFunc(eps, func(a, b Endpoint) int { return place(a).Compare(place(b)) })
		for i, e := range eps {
			out[e.ID] = i
			if slices.ContainsFunc(eps, func(o Endpoint) bool {
				return v.Networks[o.Network].HasPluginDriver() && o.Priority > e.Priority
			}) {
				out[e.ID] += 2 * (ForeignMetric - routeMetric)
			}
		}
	}
	return out
}
