package plan

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// TapVethName returns the name of the host's interface that exchanges frames with an endpoint's tap.
func TapVethName(id overlay.EndpointID) string { return "heddlev" + string(id)[:min(len(id), 8)] }

// addTap adds a virtual machine's tap. It returns the workload side of the port's veth pair, which
// stays on the host next to the tap (decision 36).
func addTap(c *datapath.Config, ns datapath.NS, e Endpoint, peer datapath.Peer) datapath.Peer {
	peer.NS, peer.Name = datapath.NS{}, TapVethName(e.ID)
	c.Links = append(c.Links, datapath.Link{
		Name: e.Tap.Name, Owner: peer.Owner, Kind: datapath.Tap, MAC: portMAC(e), MTU: peer.MTU,
		Tap: datapath.TapAttr{Redirect: peer.Name, SingleQueue: e.Tap.SingleQueue, User: e.Tap.User},
	})

	// Router advertisements must come from a link-local address (RFC 4861, section 4.2).
	router := datapath.Address{
		NS: ns, Link: BridgeName, Prefix: netip.PrefixFrom(GatewayMAC.LinkLocal(), 64),
		Owner: datapath.Owner(e.Network),
	}
	if slices.ContainsFunc(e.IPs, netip.Addr.Is6) && !slices.Contains(c.Addresses, router) {
		c.Addresses = append(c.Addresses, router)
	}
	return peer
}
