package plan

import (
	"cmp"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// These are the interface names in an overlay's namespace. They need only be unique there.
const (
	BridgeName = "br0"
	DeviceName = "vxlan0"
	UplinkName = "uplink"
)

// GatewayMAC is the MAC of the anycast gateway. It is the same in every network and on every node,
// and never appears on the wire between nodes.
var GatewayMAC = datapath.MAC{0x02, 0x68, 0x65, 0x64, 0x00, 0x01}

// PortName returns the name of an endpoint's bridge port.
func PortName(id overlay.EndpointID) string { return "ep-" + string(id)[:min(len(id), 12)] }

// addOverlay adds an overlay network: everything in a bridge network, and a VXLAN device. The entries
// of its remote endpoints are planned separately; see remote.
func addOverlay(c *datapath.Config, v View, n Network, local []Endpoint) {
	owner := datapath.Owner(n.ID)
	ns, mtu := addBridge(c, v, n, local)
	if fits := unfragmentedMTU(n, v); fits < minMTU && n.NetworkSpec.MTU() == 0 {
		if n.Encrypted { // WireGuard pads its payload to a multiple of 16 bytes
			fits -= (fits + overhead6) % 16
		}
		c.PutTable(datapath.ClampMSS{NS: ns, Owner: owner, MTU: max(fits, minTCPMTU)})
	}

	device := datapath.VXLANAttr{VNI: n.VNI, Port: v.DataPathPort, Local: v.underlay()}
	if n.Encrypted {
		device.Port = innerPort
		device.Local = overlay.InnerAddr(v.Nodes[v.Self].Cluster, v.Self)
		device.Underlay = TunnelsNS()
	}
	c.Links = append(c.Links, datapath.Link{
		NS:     ns,
		Name:   DeviceName,
		Owner:  owner,
		Kind:   datapath.VXLAN,
		MAC:    routerMAC(v.Self),
		MTU:    mtu,
		Master: BridgeName,
		Port:   datapath.PortFlags{NeighborSuppress: true},
		VXLAN:  device,
	})
	if v.hasTunnelUplink(n) {
		addTunnelUplink(c, ns, mtu, n)
	}

	addTransitRoutes(c, ns, v, n)
}

// vteps returns the known VTEP addresses of a network's other participants.
func (v View) vteps(n Network) map[overlay.NodeID]netip.Addr {
	all := map[overlay.NodeID]netip.Addr{}
	for _, id := range n.Participants {
		if vtep := v.vtep(n, id); id != v.Self && vtep.IsValid() {
			all[id] = vtep
		}
	}
	return all
}

// allowedVTEPs returns a network's part of the VTEP allowlist of its underlay.
func (v View) allowedVTEPs(n Network) (all []datapath.Allow) {
	for _, id := range n.Participants {
		vtep := v.vtep(n, id)
		if id == v.Self || !vtep.IsValid() {
			continue
		}

		all = append(all, datapath.Allow{Source: vtep, VNI: n.VNI})
		if alt := v.Nodes[id].AltSource; alt.IsValid() && !n.Encrypted {
			all = append(all, datapath.Allow{Source: alt, VNI: n.VNI})
		}
	}
	return all
}

// underlay returns the outer source address of this node's VXLAN packets, before any NAT.
func (v View) underlay() netip.Addr {
	if v.Underlay.IsValid() {
		return v.Underlay
	}
	return v.Nodes[v.Self].DataPath()
}

// routerMAC returns the MAC of a node's VXLAN devices. Other nodes use it to reach the network's
// namespace itself, because a bridge delivers frames for a port's own address locally.
func routerMAC(id overlay.NodeID) datapath.MAC { return macFromID(string(id)) }

// ReservedMACs returns the MACs that heddle reserves in every network, with a description of each owner:
// the gateway or a node.
func ReservedMACs(nodes map[overlay.NodeID]overlay.NodeRecord) map[overlay.MAC]string {
	all := map[overlay.MAC]string{overlay.MAC(GatewayMAC): "the gateway"}
	for id, r := range nodes {
		all[overlay.MAC(routerMAC(id))] = "node " + r.Name + " itself"
	}
	return all
}

// portMAC returns the MAC of the bridge side of a port. The bridge does not adopt it, because its
// own address is fixed.
func portMAC(e Endpoint) datapath.MAC { return macFromID(string(e.ID)) }

// vethMACs returns the MACs of both ends of a network's uplink or segment.
func vethMACs(id overlay.NetworkID) (mac, peer datapath.MAC) {
	mac = macFromID(string(id))
	peer = mac
	peer[0] = 0xfa
	return mac, peer
}

// macFromID returns a MAC made of fe and the first five bytes of a hexadecimal ID. It is locally
// administered, and higher than any workload's, since a bridge prefers the lowest.
func macFromID(id string) datapath.MAC {
	m := datapath.MAC{0xfe}
	for i := 1; i < len(m) && 2*i < len(id); i++ {
		m[i] = nibble(id[2*i-2])<<4 | nibble(id[2*i-1])
	}
	return m
}

func nibble(b byte) byte {
	if b >= 'a' {
		return b - 'a' + 10
	}
	return b - '0'
}

// These are the bytes that VXLAN adds (RFC 7348, section 5): outer IP, UDP, VXLAN and the inner
// Ethernet header.
const (
	overhead4 = 20 + 8 + 8 + 14
	overhead6 = 40 + 8 + 8 + 14
)

const defaultMTU = 1500 // if the underlay's is unknown

// minMTU is the minimum MTU for IPv6 (RFC 8200, section 5). Linux disables IPv6 on smaller links,
// and every network's links have IPv6 addresses, even if its workloads do not.
const minMTU = 1280

// minTCPMTU is the packet size that every IPv4 host must accept (RFC 791).
const minTCPMTU = 576

// MTU returns a network's MTU in bytes: the configured value, or else the smallest underlay MTU of
// its participants minus the encapsulation. The computed value is at least minMTU. On a smaller
// underlay, TCP segments are clamped to fit, and other full-size frames need fragmentation.
func MTU(n Network, v View) int {
	if m := n.NetworkSpec.MTU(); m != 0 {
		return m
	}
	if n.Parent() != "" {
		return 0 // inherited from the parent
	}
	if n.Driver == overlay.DriverBridge || n.IsOnHostSegment() { // there is no encapsulation
		return max(cmp.Or(v.Nodes[v.Self].InterfaceMTU(), defaultMTU), minMTU)
	}
	return max(unfragmentedMTU(n, v), minMTU)
}

// unfragmentedMTU returns the size of the largest packet that all participants of an overlay can
// exchange without fragmentation.
func unfragmentedMTU(n Network, v View) int {
	smallest := v.Nodes[v.Self].MTU
	for _, id := range n.Participants {
		if m := v.Nodes[id].MTU; m > 0 && (smallest == 0 || m < smallest) {
			smallest = m
		}
	}
	mtu := cmp.Or(smallest, defaultMTU) - Overhead(n.Encrypted, v.Nodes[v.Self].DataPath())
	if v.hasNATedNode(n) { // a path across NAT can change at any time, and is proven only for this size
		return min(mtu, minMTU)
	}
	return mtu
}

// Overhead returns the bytes that an overlay adds to each packet, given the data-path address.
func Overhead(encrypted bool, at netip.Addr) int {
	switch {
	case encrypted:
		return overhead6 + wireGuardOverhead(at)
	case at.Is6():
		return overhead6
	}
	return overhead4
}

// MinUnderlayMTU returns the smallest underlay MTU that carries a network without fragmentation.
func MinUnderlayMTU(n overlay.NetworkSpec, at netip.Addr) int {
	return cmp.Or(n.MTU(), minMTU) + Overhead(n.Encrypted, at)
}
