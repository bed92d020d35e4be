package plan

import (
	"cmp"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
)

// SegmentName is the parent interface that heddle creates, in the network's namespace, for a
// network that has none.
const SegmentName = "segment0"

// addParent returns the parent interface of a macvlan or ipvlan network. It must already exist on the
// host, unless it is a VLAN. A network without a parent gets a node-local segment.
func addParent(c *datapath.Config, v View, n Network) datapath.LinkKey {
	if n.Parent() == "" {
		return addSegment(c, v, n)
	}
	key := datapath.LinkKey{Name: n.Parent()}
	if link, tag, ok := n.VLAN(); ok {
		c.Links = append(c.Links, datapath.Link{
			Name: key.Name, Owner: datapath.Owner("parent/" + key.Name), Kind: datapath.VLAN,
			Child: datapath.Child{Parent: datapath.LinkKey{Name: link}, VLAN: tag},
		})
	}
	return key
}

// addSegment adds an unconnected veth pair to use as a parent. Every kernel supports veth, and unlike
// a bridge without ports it has a carrier.
func addSegment(c *datapath.Config, v View, n Network) datapath.LinkKey {
	owner := datapath.Owner(n.ID)
	namespace := datapath.Namespace{Name: n.NamespaceName(), Owner: owner}
	c.Namespaces = append(c.Namespaces, namespace)
	mac, peerMAC, mtu := macFromID(string(n.ID)), macFromID(string(n.ID)), cmp.Or(n.MTU, MTU(n, v))
	peerMAC[0] = 0xfa
	c.Links = append(c.Links, datapath.Link{
		NS: namespace.NS(), Name: SegmentName, Owner: owner, Kind: datapath.Veth, MAC: mac, MTU: mtu,
		Peer: datapath.Peer{NS: namespace.NS(), Name: "end0", MAC: peerMAC, MTU: mtu, Owner: owner},
	})
	return datapath.LinkKey{NS: namespace.NS(), Name: SegmentName}
}

// addChild adds a workload's interface on a parent, with its addresses and source guard. The host
// already has a subnet route through the parent, which cannot reach the parent's children. If the
// workload is the host, it therefore gets only its own address, and host routes to the local
// endpoints.
func addChild(c *datapath.Config, n Network, e Endpoint, l datapath.Link, local []Endpoint) {
	l.NS, l.Name, l.Owner, l.MTU = e.Namespace, e.IfName, datapath.Owner(e.ID), n.NetworkSpec.MTU()
	if e.HandoverName != "" {
		l.NS, l.Name, l.HandoverAddrs = datapath.NS{}, e.HandoverName, datapath.ListOf(e.IPs...)
		c.Links = append(c.Links, l)
		return
	}
	c.Links = append(c.Links, l)
	for _, ip := range e.IPs {
		s, ok := n.SubnetOf(ip)
		if !ok {
			continue
		}
		bits := s.Prefix.Bits()
		if e.Host {
			bits = ip.BitLen()
		}
		c.Addresses = append(c.Addresses, datapath.Address{
			NS: l.NS, Link: l.Name,
			Prefix: netip.PrefixFrom(ip, bits), Owner: l.Owner,
		})
	}
	if !e.Host {
		c.SourceGuards = append(c.SourceGuards, sourceGuard(n, e, datapath.SourceGuard{
			NS:   l.NS,
			Link: l.Name, Egress: true, MAC: l.MAC, Owner: l.Owner,
		}))
		return
	}
	for _, o := range local {
		for _, ip := range o.IPs {
			if o.ID != e.ID {
				c.Routes = append(c.Routes, datapath.Route{
					Link:   l.Name,
					Prefix: netip.PrefixFrom(ip, ip.BitLen()), Metric: routeMetric, Owner: l.Owner,
				})
			}
		}
	}
}
