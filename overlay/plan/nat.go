package plan

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// NATPeers returns the WireGuard peers that are reached through NAT, because they or this node are
// behind it. They need an entry in Tunnels.Loopback.
func (v View) NATPeers() (peers []overlay.NodeID) {
	selfNATed := v.Nodes[v.Self].NATed()
	for _, n := range v.Networks {
		if !n.Encrypted {
			continue
		}
		for _, id := range n.Participants {
			peer := v.Nodes[id]
			crossesNAT := selfNATed || peer.NATed()
			if id != v.Self && peer.WireGuard != nil && crossesNAT {
				peers = append(peers, id)
			}
		}
	}

	slices.Sort(peers)
	return slices.Compact(peers)
}

// wgEndpoint returns the endpoint of a peer's device, and reports whether WireGuard may roam away
// from it. WireGuard never gets an unproven address across NAT, because its handshakes would
// interfere with hole punching.
func (v View) wgEndpoint(id overlay.NodeID, device int) (at netip.AddrPort, roams bool) {
	peer := v.Nodes[id]
	if peer.NATed() || v.Nodes[v.Self].NATed() {
		return v.Tunnels.Loopback[id][device], true
	}
	return netip.AddrPortFrom(peer.DataPath(), peer.WireGuard.Tunnels[device].Port), false
}

// hasNATedNode reports whether this node or another participant of an encrypted network is behind NAT.
func (v View) hasNATedNode(n Network) bool {
	nated := func(id overlay.NodeID) bool { return v.Nodes[id].NATed() }
	return n.Encrypted && (nated(v.Self) || slices.ContainsFunc(n.Participants, nated))
}
