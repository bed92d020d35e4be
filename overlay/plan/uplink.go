package plan

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// UplinkPrefix is the name prefix of the host ends of uplinks.
const UplinkPrefix = "hd-"

// routeMetric is the metric of a workload's default route through its first network. The workload
// can override it with a lower metric.
const routeMetric = 26724

// ForeignMetric is the metric of default routes from third-party drivers, which are never modified.
// heddle's own routes have a lower metric, or a higher one if their priority is lower.
const ForeignMetric = routeMetric + 1000

// Egress returns the host configuration that uplinks need.
func Egress() datapath.Egress {
	return datapath.Egress{Uplinks: UplinkPrefix, Pool4: uplinkPool4, Pool6: uplinkPool6}
}

// hostEgress returns the host configuration for all uplinks, given that of each.
func hostEgress(v View, uplinks []datapath.Egress) datapath.Egress {
	sources := make([]datapath.List[datapath.UplinkSource], len(uplinks))
	subnets := make([]datapath.List[netip.Prefix], len(uplinks))
	for i, u := range uplinks {
		sources[i], subnets[i] = u.Sources, u.Subnets
	}

	e := Egress()
	e.HostLinks = hostLinks(v)
	e.Sources, e.Subnets = datapath.ConcatLists(sources...), datapath.ConcatLists(subnets...)
	return e
}

// hostLinks returns the interfaces through which the host itself is attached to networks.
func hostLinks(v View) datapath.List[string] {
	var links []string
	for i := range v.Local {
		if e := &v.Local[i]; e.Host && e.IfName != "" {
			links = append(links, e.IfName)
		}
	}
	slices.Sort(links)
	return datapath.ListOf(links...)
}

// UplinkHostName returns the name of the host end of a network's uplink.
func UplinkHostName(id overlay.NetworkID) string {
	return UplinkPrefix + string(id)[:min(len(id), 10)]
}

// addUplink adds a network's egress: a veth pair to the host, and the default route over it.
func addUplink(c *datapath.Config, ns datapath.NS, mtu int, n Network, v View) {
	owner := datapath.Owner(n.ID)
	hostName := UplinkHostName(n.ID)
	innerMAC, hostMAC := vethMACs(n.ID)
	c.Links = append(c.Links, datapath.Link{
		NS: ns, Name: UplinkName, Owner: owner, Kind: datapath.Veth, MAC: innerMAC, MTU: mtu,
		Peer: datapath.Peer{Name: hostName, MAC: hostMAC, MTU: mtu, Owner: owner},
	})

	for _, pool := range UplinkPools() {
		bits := pool.Addr().BitLen() - 1
		hostAddr := nthAddr(pool, 2*n.uplink)
		innerAddr := hostAddr.Next()
		c.Addresses = append(c.Addresses,
			datapath.Address{Link: hostName, Prefix: netip.PrefixFrom(hostAddr, bits), Owner: owner},
			datapath.Address{NS: ns, Link: UplinkName, Prefix: netip.PrefixFrom(innerAddr, bits), Owner: owner})

		// Use static entries, because IPv6 has no usable source address for neighbor discovery in
		// the first seconds.
		c.Neighbors = append(c.Neighbors,
			datapath.Neighbor{Link: hostName, IP: innerAddr, MAC: innerMAC, Owner: owner},
			datapath.Neighbor{NS: ns, Link: UplinkName, IP: hostAddr, MAC: hostMAC, Owner: owner})

		c.Routes = append(c.Routes, datapath.Route{
			NS: ns, Link: UplinkName, Prefix: defaultPrefix(pool.Addr()), Via: hostAddr,
			Metric: routeMetric, Owner: owner,
		}, datapath.Route{
			Link: hostName, Prefix: hostPrefix(innerAddr), Pinned: true, Metric: routeMetric, Owner: owner,
		})
	}

	// This route lets host processes get replies from ports published on ::1. Each uplink needs its
	// own metric.
	c.Routes = append(c.Routes, datapath.Route{
		Link: hostName, Prefix: hostPrefix(netip.IPv6Loopback()), Metric: routeMetric + n.uplink, Owner: owner,
	})

	// Keep traffic for the network's subnets inside it, even if the bridge loses its address.
	for _, s := range n.Subnets {
		c.Routes = append(c.Routes, datapath.Route{
			NS: ns, Link: datapath.UnreachableLink, Prefix: s.Prefix,
			Metric: routeMetric, Owner: owner,
		})
	}

	c.Egress = networkEgress(n)
}

// networkEgress returns a network's part of the host configuration for uplinks.
func networkEgress(n Network) datapath.Egress {
	egress := Egress()
	for _, inner := range uplinkInner(n) {
		if source := n.Source(inner.Is4()); source.IsValid() {
			egress.Sources = egress.Sources.With(datapath.UplinkSource{Inner: inner, Source: source})
		}
	}
	for _, s := range n.Subnets {
		egress.Subnets = egress.Subnets.With(s.Prefix.Masked())
	}
	return egress
}

// addDefaultRoutes adds an endpoint's default routes through its network's gateway.
func addDefaultRoutes(c *datapath.Config, n Network, e Endpoint) {
	if n.Internal || e.Routing.NoDefault || e.Host || e.HandoverName != "" || e.Namespace.IsVM() || e.IsDevice() {
		return
	}

	for _, ip := range e.IPs {
		if s, ok := n.SubnetOf(ip); ok {
			if n.IsReachedByRoutes() { // without neighbor resolution, a next hop is useless
				s.Gateway = netip.Addr{}
			}
			c.Routes = append(c.Routes, datapath.Route{
				NS: e.Namespace, Link: e.IfName, Prefix: defaultPrefix(ip), Via: s.Gateway,
				Metric: e.routing.Metric, Owner: datapath.Owner(e.ID), WithLink: e.EngineRoutes,
			})
		}
	}
}

// addSubnetRoutes adds an endpoint's routes to the other subnets of its network. A default route
// leads there only if this network provides it, which an internal one never does. Hosts and devices
// get none.
func addSubnetRoutes(c *datapath.Config, n Network, e Endpoint) {
	if n.IsOnHostSegment() || e.HandoverName != "" || e.Namespace.IsVM() {
		return
	}
	for _, ip := range e.IPs {
		own, ok := n.SubnetOf(ip)
		if !ok {
			continue
		}
		if n.Internal { // its gateway does not route, but all subnets share the bridge
			own.Gateway = netip.Addr{}
		}

		for _, other := range n.Subnets {
			if other.Prefix != own.Prefix && other.Prefix.Addr().Is4() == ip.Is4() {
				c.Routes = append(c.Routes, datapath.Route{
					NS: e.Namespace, Link: e.IfName, Prefix: other.Prefix, Via: own.Gateway,
					Metric: routeMetric + e.rank, Owner: datapath.Owner(e.ID),
				})
			}
		}
	}
}

// rankEndpoints groups the endpoints in v.Local by namespace, and sets their rank and isDefault.
// The groups are sorted by namespace, and each group by the precedence of its default routes.
func rankEndpoints(v View) (workloads [][]*Endpoint) {
	all := make([]*Endpoint, len(v.Local))
	for i := range v.Local {
		all[i] = &v.Local[i]
	}
	slices.SortFunc(all, func(a, b *Endpoint) int {
		return cmp.Or(strings.Compare(a.Namespace.Path, b.Namespace.Path),
			cmp.Compare(a.Namespace.Inode, b.Namespace.Inode))
	})

	workloads = make([][]*Endpoint, 0, len(all))
	for len(all) > 0 {
		n := 1
		for n < len(all) && all[n].Namespace == all[0].Namespace {
			n++
		}
		rankWorkload(v, all[:n])
		applyObservedRoutes(v, all[:n])
		workloads, all = append(workloads, all[:n]), all[n:]
	}
	return workloads
}

// rankWorkload orders the endpoints of one namespace by priority, then those that an egress IP
// selects, then by network name. That is the order of the default routes that heddle adds.
func rankWorkload(v View, endpoints []*Endpoint) {
	rankOf := func(e *Endpoint) overlay.RouteRank {
		return overlay.RouteRank{
			Priority: e.Priority, Network: v.Networks[e.Network].Name, Endpoint: e.ID,
		}
	}

	selected := func(e *Endpoint) int {
		hasEgressIP := len(selecting(v.Networks[e.Network].EgressIPs, e.AttachedTags)) > 0
		return boolToInt(hasEgressIP)
	}
	slices.SortFunc(endpoints, func(a, b *Endpoint) int {
		return cmp.Or(
			cmp.Compare(b.Priority, a.Priority),
			selected(b)-selected(a),
			rankOf(a).Compare(rankOf(b)),
		)
	})

	for i, e := range endpoints {
		e.rank = i
		e.isDefault = [2]bool{}
		outrankedByPlugin := slices.ContainsFunc(endpoints, func(other *Endpoint) bool {
			return other.Priority > e.Priority && v.Networks[other.Network].HasPluginDriver()
		})
		if outrankedByPlugin { // its metric must be higher than ForeignMetric
			e.rank += 2 * (ForeignMetric - routeMetric)
		}
	}
	slices.SortFunc(endpoints, func(a, b *Endpoint) int { return a.rank - b.rank })
	resolveRouting(endpoints)
	slices.SortFunc(endpoints, func(a, b *Endpoint) int { return a.routing.Metric - b.routing.Metric })

	var taken [2]bool
	for _, e := range endpoints {
		if v.Networks[e.Network].Internal || e.Routing.NoDefault {
			continue
		}
		for _, ip := range e.IPs {
			if family := familyIndex(ip); !taken[family] {
				taken[family] = true
				e.isDefault[family] = true
			}
		}
	}
}
