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

	mac, peerMAC := vethMACs(n.ID)
	mtu := cmp.Or(n.MTU, MTU(n, v))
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
func addChild(c *datapath.Config, n Network, e Endpoint, link datapath.Link, local []Endpoint) {
	link.Owner = datapath.Owner(e.ID)
	link.MTU = n.NetworkSpec.MTU()
	if e.HandoverName != "" {
		link.NS, link.Name = datapath.NS{}, e.HandoverName
		link.HandoverAddrs = datapath.ListOf(e.IPs...)
		c.Links = append(c.Links, link)
		return
	}

	link.NS, link.Name = e.Namespace, e.IfName
	c.Links = append(c.Links, link)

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
			NS: link.NS, Link: link.Name, Prefix: netip.PrefixFrom(ip, bits), Owner: link.Owner,
		})
	}

	if e.Host {
		addSiblingRoutes(c, e, local)
		return
	}
	c.SourceGuards = append(c.SourceGuards, sourceGuard(n, e, datapath.SourceGuard{
		NS: link.NS, Link: link.Name, Egress: true, MAC: link.MAC, Owner: link.Owner,
	}))
}

// addSiblingRoutes adds routes from the host's own endpoint to the other local endpoints.
func addSiblingRoutes(c *datapath.Config, host Endpoint, local []Endpoint) {
	for _, sibling := range local {
		if sibling.ID == host.ID {
			continue
		}
		for _, ip := range sibling.IPs {
			c.Routes = append(c.Routes, datapath.Route{
				Link: host.IfName, Prefix: hostPrefix(ip), Metric: routeMetric, Owner: datapath.Owner(host.ID),
			})
		}
	}
}
