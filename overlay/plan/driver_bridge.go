package plan

import (
	"cmp"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
)

// addBridge adds a node-local network: a namespace with a bridge that has the gateway addresses, a
// port for each local endpoint, and a masqueraded uplink unless the network is internal. Bridge
// networks are therefore isolated from each other, and their subnets may overlap. An overlay
// network has all of this too.
func addBridge(c *datapath.Config, v View, n Network, local []Endpoint) (ns datapath.NS, mtu int) {
	owner := datapath.Owner(n.ID)
	namespace := datapath.Namespace{Name: n.NamespaceName(), Owner: owner, Forwards: !n.Internal}
	c.Namespaces = append(c.Namespaces, namespace)
	ns = namespace.NS()
	mtu = cmp.Or(n.MTU, MTU(n, v))

	gateway := datapath.Gateway{NS: ns, Owner: owner, DNSAddrs: gateways(n), Transit: v.probeSubnets(&n.Network)}
	if !n.Internal {
		gateway.Uplink = UplinkName
		gateway.Isolated = !n.Mingles()
	}
	c.PutTable(gateway)

	c.Links = append(c.Links, datapath.Link{
		NS: ns, Name: BridgeName, Owner: owner,
		Kind: datapath.Bridge, MAC: GatewayMAC, MTU: mtu,
	})
	for _, s := range n.Subnets {
		c.Addresses = append(c.Addresses, datapath.Address{
			NS: ns, Link: BridgeName,
			Prefix: netip.PrefixFrom(s.Gateway, s.Prefix.Bits()), Owner: owner,
		})
	}

	if !n.Internal {
		addUplink(c, ns, mtu, n, v)
	}
	for _, e := range local {
		addPort(c, ns, mtu, n, e)
	}
	addGuardProof(c, ns, n, local)
	addSharedAddrs(c, ns, n, local)
	return ns, mtu
}

// gateways returns the network's gateway addresses, which are also its DNS servers.
func gateways(n Network) (all datapath.List[netip.Addr]) {
	for _, s := range n.Subnets {
		all = all.With(s.Gateway)
	}
	return all
}

// addPort adds a local endpoint: a veth pair created directly in its two namespaces, a source guard,
// and static neighbor and FDB entries. Broadcasts are flooded to the port, because neighbor
// suppression answers only for addresses behind the VXLAN device, and local endpoints must be able
// to resolve each other.
func addPort(c *datapath.Config, ns datapath.NS, mtu int, n Network, e Endpoint) {
	owner := datapath.Owner(e.ID)
	name := PortName(e.ID)
	mac := datapath.MAC(e.MAC)
	isVM := e.Namespace.IsVM() // its frames come from a process on the host

	peer := datapath.Peer{NS: e.Namespace, Name: e.IfName, MAC: mac, MTU: mtu, Owner: owner}
	if isVM {
		peer = addTap(c, ns, e, peer)
	}
	if e.HandoverName != "" {
		peer.NS = datapath.NS{}
		peer.Name = e.HandoverName
		peer.HandedOver = true
	}
	c.Links = append(c.Links, datapath.Link{
		NS:     ns,
		Name:   name,
		Owner:  owner,
		Kind:   datapath.Veth,
		MAC:    portMAC(e),
		MTU:    mtu,
		Master: BridgeName,
		Port:   datapath.PortFlags{BroadcastFlood: true, MulticastFlood: true, Isolated: !n.Mingles()},
		Peer:   peer,
		Shaper: shaper(e.Bandwidth.In, mtu),
	})

	assignsAddrs := !peer.HandedOver && !isVM
	for _, ip := range e.IPs {
		if s, ok := n.SubnetOf(ip); ok && assignsAddrs {
			c.Addresses = append(c.Addresses, datapath.Address{
				NS: e.Namespace, Link: e.IfName, Prefix: netip.PrefixFrom(ip, s.Prefix.Bits()), Owner: owner,
			})
		}
		c.Neighbors = append(c.Neighbors, datapath.Neighbor{
			NS: ns, Link: BridgeName, IP: ip, MAC: mac, Owner: owner,
		})
	}
	c.FDB = append(c.FDB, datapath.FDBEntry{NS: ns, Link: name, MAC: mac, Owner: owner})

	outbound := addOutboundShaper(c, ns, mtu, e)
	c.SourceGuards = append(c.SourceGuards, sourceGuard(n, e, datapath.SourceGuard{
		NS:     ns,
		Link:   name,
		Owner:  owner,
		MAC:    mac,
		Host:   e.Host || isVM,
		VM:     isVM,
		Shaper: outbound,
		Proves: n.Policy != nil,
	}))
}
