package plan

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

func (v *View) setNATed(id overlay.NodeID) {
	r := v.Nodes[id]
	r.Control = netip.AddrPortFrom(overlay.RelayedAddr(id), 5377)
	if id != v.Self { // gossip omits a NATed peer's private address
		r.DataPath4, r.DataPath6 = netip.Addr{}, netip.Addr{}
	}
	v.Nodes[id] = r
}

func TestNATedPeer(t *testing.T) {
	v := encryptedView()
	if peers := v.NATPeers(); peers != nil {
		t.Errorf("NATPeers = %v without a NATed node", peers)
	}
	v.setNATed(nodeB)
	if peers := v.NATPeers(); !slices.Equal(peers, []overlay.NodeID{nodeB}) {
		t.Errorf("NATPeers = %v, want only the NATed node", peers)
	}
	loopback := [2]netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:40000"), netip.MustParseAddrPort("127.0.0.1:40001")}
	v.Tunnels.Loopback = map[overlay.NodeID][2]netip.AddrPort{nodeB: loopback}
	c := Build(v)
	var relayed []netip.AddrPort
	for _, p := range c.WGPeers {
		if p.Roams {
			relayed = append(relayed, p.Endpoint)
		}
	}
	if len(c.WGPeers) != 4 || !slices.Equal(relayed, loopback[:]) {
		t.Errorf("peers = %+v, want only the NATed node at %v", c.WGPeers, loopback)
	}
	for _, l := range c.Links {
		if l.Kind == datapath.VXLAN && l.MTU != minMTU {
			t.Errorf("MTU = %d, want %d", l.MTU, minMTU)
		}
	}
}

func TestAllPeersOfNATedNodeNeedPaths(t *testing.T) {
	v := encryptedView()
	v.setNATed(v.Self)
	if peers := v.NATPeers(); len(peers) != 2 {
		t.Errorf("NATPeers = %v, want both other participants", peers)
	}
	for _, p := range Build(v).WGPeers {
		if !p.Roams || p.Endpoint.IsValid() {
			t.Errorf("a peer without a loopback socket has the endpoint %v", p.Endpoint)
		}
	}
}
