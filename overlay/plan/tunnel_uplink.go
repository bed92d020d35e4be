package plan

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// hasTunnelUplink reports whether the fast path may connect a network directly to the WireGuard devices.
// wireguard-go joins the packets that it receives, and those need the VXLAN device.
func (v View) hasTunnelUplink(n Network) bool {
	own := v.Nodes[v.Self].WireGuard
	return n.Encrypted && own != nil && own.Kind == "kernel"
}

// tunnelUplinkEnd returns the end of a network's datapath.TunnelUplink that is beside the WireGuard devices.
func tunnelUplinkEnd(id overlay.NetworkID) datapath.LinkKey {
	return datapath.LinkKey{NS: TunnelsNS(), Name: "to-" + string(id)[:min(len(id), 12)]}
}

func addTunnelUplink(c *datapath.Config, ns datapath.NS, mtu int, n Network) {
	owner, end := datapath.Owner(n.ID), tunnelUplinkEnd(n.ID)
	mac, endMAC := vethMACs(n.ID)
	c.Links = append(c.Links, datapath.Link{
		NS: ns, Name: datapath.TunnelUplink, Owner: owner, Kind: datapath.Veth, MAC: mac, MTU: mtu,
		Peer: datapath.Peer{NS: end.NS, Name: end.Name, MAC: endMAC, MTU: mtu, Owner: owner},
	})
}
