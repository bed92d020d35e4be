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
// to the network's namespace on that node, which uses them as the source of what it sends on behalf
// of others.
func (v View) transitAddrs(id overlay.NodeID) []netip.Addr {
	n, known := v.Numbers[id]
	four, fits := overlay.TransitAddr(v.transitSubnet(), n)
	if !known || !fits {
		return nil
	}
	six, _ := overlay.TransitAddr(overlay.TransitSubnet6, n)
	return []netip.Addr{four, six}
}

// transit wants the ways to other participants' namespaces. Each address is a route of its own, so
// that no more is taken from what lies outside than there are nodes.
func transit(
	c *datapath.Config, ns datapath.NS, owner datapath.Owner, v View,
	vteps map[overlay.NodeID]netip.Addr,
) {
	for _, a := range v.transitAddrs(v.Self) {
		c.Addresses = append(c.Addresses, datapath.Address{
			NS: ns, Link: BridgeName,
			Prefix: netip.PrefixFrom(a, a.BitLen()), Owner: owner,
		})
	}
	for _, id := range slices.Sorted(maps.Keys(vteps)) {
		addrs := v.transitAddrs(id)
		if len(addrs) == 0 {
			continue
		}
		c.FDB = append(c.FDB, datapath.FDBEntry{
			NS: ns, Link: DeviceName, MAC: routerMAC(id),
			VTEP: vteps[id], Owner: owner,
		})
		for _, a := range addrs {
			c.Neighbors = append(c.Neighbors, datapath.Neighbor{
				NS: ns, Link: BridgeName, IP: a,
				MAC: routerMAC(id), Owner: owner,
			})
			c.Routes = append(c.Routes, datapath.Route{
				NS: ns, Link: BridgeName,
				Prefix: netip.PrefixFrom(a, a.BitLen()), Metric: routeMetric, Owner: owner,
			})
		}
	}
}

// serves are the published ports of a service, with those of its backends that this node leads to:
// all, or its own. Where flows that stand are kept, new ones may go elsewhere.
func (v View) serves(s *services.Service) (ports []opened) {
	weights := s.Weights()
	for _, p := range s.Follow() {
		o := opened{Publish: p, service: true, of: s.ID, policy: s.Policy}
		for i, b := range s.Backends {
			if !b.Keeps() || p.Mode == overlay.PublishLocal && b.Node != v.Self {
				continue
			}
			for _, ip := range b.IPs {
				o.to = append(o.to, datapath.Backend{
					At:     netip.AddrPortFrom(ip, p.Target),
					Leaves: weights[i] == 0, Weight: weights[i],
				})
			}
		}
		ports = append(ports, o)
	}
	return ports
}

// through wants routes to those backends of a network that are on other nodes, through the
// namespaces there, which know how the answers come back. It answers as whom those are seen that
// take them, unless they keep their own address.
func (v View) through(
	c *datapath.Config, ns datapath.NS, owner datapath.Owner, n Network, local []Endpoint,
) (out []datapath.Source) {
	self := v.transitAddrs(v.Self)
	own := map[netip.Addr]bool{}
	for _, e := range local {
		for _, ip := range e.IPs {
			own[ip] = true
		}
	}
	for _, s := range n.Services {
		if !s.Ingress() {
			continue
		}
		for _, b := range s.Backends {
			via := v.transitAddrs(b.Node)
			if b.Node == v.Self || !b.Keeps() || len(via) == 0 || len(self) == 0 {
				continue
			}
			for _, ip := range b.IPs {
				if own[ip] {
					continue
				}
				own[ip] = true // once, though it serves more than one
				six := yes(ip.Is6())
				route := datapath.Route{
					NS: ns, Link: BridgeName,
					Prefix: netip.PrefixFrom(ip, ip.BitLen()), Via: via[six], Metric: routeMetric,
					Owner: owner,
				}
				if v.answersThroughSelf(b.Node) {
					route.Link, route.Via = DeviceName, nextHop(b.Node)
				}
				c.Routes = append(c.Routes, route)
				out = append(out, datapath.Source{Of: ip, As: self[six]})
			}
		}
	}
	slices.SortFunc(out, func(a, b datapath.Source) int { return a.Of.Compare(b.Of) })
	return out
}

func yes(b bool) int {
	if b {
		return 1
	}
	return 0
}
