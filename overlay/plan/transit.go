package plan

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// transitSubnet returns the IPv4 subnet of the nodes' transit addresses.
func (v View) transitSubnet() netip.Prefix {
	return cmp.Or(v.TransitSubnet, overlay.LegacyTransitSubnet)
}

// transitAddrs returns a node's IPv4 and IPv6 transit addresses, or nil if it has none. They belong
// to the network's namespace on that node, which uses them as the source address for SNAT.
func (v View) transitAddrs(id overlay.NodeID) []netip.Addr {
	n, known := v.Numbers[id]
	addr4, fits := overlay.TransitAddr(v.transitSubnet(), n)
	if !known || !fits {
		return nil
	}
	addr6, _ := overlay.TransitAddr(overlay.TransitSubnet6, n)
	return []netip.Addr{addr4, addr6}
}

// addTransitRoutes adds the routes to the other participants' transit addresses. It uses host routes, so
// that no more external addresses are shadowed than there are nodes.
func addTransitRoutes(c *datapath.Config, ns datapath.NS, v View, n Network) {
	owner, vteps := datapath.Owner(n.ID), v.vteps(n)
	for _, a := range v.transitAddrsIn(&n.Network, v.Self) {
		c.Addresses = append(c.Addresses, datapath.Address{
			NS: ns, Link: BridgeName, Prefix: hostPrefix(a), Owner: owner,
		})
	}

	for _, id := range slices.Sorted(maps.Keys(vteps)) {
		addrs := v.transitAddrsIn(&n.Network, id)
		if len(addrs) == 0 {
			continue
		}

		c.FDB = append(c.FDB, datapath.FDBEntry{
			NS: ns, Link: DeviceName, MAC: routerMAC(id), VTEP: vteps[id], Owner: owner,
		})
		for _, a := range addrs {
			c.Neighbors = append(c.Neighbors, datapath.Neighbor{
				NS: ns, Link: BridgeName, IP: a, MAC: routerMAC(id), Owner: owner,
			})
			c.Routes = append(c.Routes, datapath.Route{
				NS: ns, Link: BridgeName, Prefix: hostPrefix(a), Metric: routeMetric, Owner: owner,
			})
		}
	}
}

// servicePorts returns a service's ports on this node with their backends: all of them, or only the
// local ones in local mode. A backend may keep its established flows without receiving new ones.
func (v View) servicePorts(s *services.Service) (ports []portMapping) {
	if len(s.Publish) == 0 {
		return nil
	}

	isIngressNode := s.IngressOn(v.Name)
	for _, p := range s.Follow() {
		inScope := s
		switch isLocal := p.Mode == overlay.PublishLocal; {
		case isLocal && slices.ContainsFunc(v.ListedPorts, p.Clashes), p.Mode == overlay.PublishIngress && !isIngressNode:
			continue
		case isLocal:
			inScope = s.On(v.Self)
		}
		weights := inScope.Weights()

		m := portMapping{Publish: p, service: true, serviceID: s.ID, policy: s.Policy}
		for i, b := range inScope.Backends {
			if !b.KeepsFlows(p.Proto) {
				continue
			}
			for _, ip := range b.IPs {
				m.addBackend(datapath.Backend{
					At:       netip.AddrPortFrom(ip, p.Target),
					Draining: weights[i] == 0, Weight: weights[i],
				}, len(s.Backends))
			}
		}
		ports = append(ports, m)
	}
	return ports
}

// routeRemoteBackends adds routes to the remote backends of ingress ports. They go through the network's
// namespace on the backend's node, which handles the return path. It returns the SNAT sources to
// use if the client's address is not preserved.
func (v View) routeRemoteBackends(
	c *datapath.Config, ns datapath.NS, owner datapath.Owner, n Network, local []Endpoint,
) (sources []datapath.SNAT) {
	self := v.transitAddrs(v.Self)
	seen := map[netip.Addr]bool{}
	for _, e := range local {
		for _, ip := range e.IPs {
			seen[ip] = true
		}
	}

	for _, s := range n.Services {
		if !s.IngressOn(v.Name) {
			continue
		}
		for _, b := range s.Backends {
			if b.Node == v.Self || len(self) == 0 {
				continue
			}
			for _, ip := range b.IPs {
				if seen[ip] {
					continue
				}
				via := v.transitAddrs(b.Node)
				if len(via) == 0 {
					break
				}
				seen[ip] = true // add it once, even if it backs several services

				family := familyIndex(ip)
				route := datapath.Route{
					NS: ns, Link: BridgeName, Prefix: hostPrefix(ip), Via: via[family],
					Metric: routeMetric, Owner: owner,
				}
				if v.repliesViaIngress(b.Node) {
					route.Link, route.Via = DeviceName, v.nextHop(b.Node)
				}
				c.Routes = append(c.Routes, route)
				sources = append(sources, datapath.SNAT{Backend: ip, Source: self[family]})
			}
		}
	}

	slices.SortFunc(sources, func(a, b datapath.SNAT) int { return a.Backend.Compare(b.Backend) })
	return sources
}
