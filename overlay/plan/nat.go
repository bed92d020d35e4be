package plan

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan/tunnel"
)

// TunnelPeers returns the nodes that are WireGuard peers.
func (v View) TunnelPeers() (peers []overlay.NodeID) {
	for _, n := range v.Networks {
		if !n.Encrypted {
			continue
		}
		for _, id := range n.Participants {
			if id != v.Self && v.Nodes[id].WireGuard != nil {
				peers = append(peers, id)
			}
		}
	}

	slices.Sort(peers)
	return slices.Compact(peers)
}

func (v View) needsPath(id overlay.NodeID) bool {
	return tunnel.NeedsPath(v.Nodes[v.Self], v.Nodes[id], v.Routes[id])
}

// firstEndpoint returns the endpoint with which a peer is added to a device. WireGuard never gets an
// unproven address across NAT, because its handshakes would interfere with hole punching.
func (v View) firstEndpoint(id overlay.NodeID, device int) netip.AddrPort {
	if v.needsPath(id) {
		return v.Tunnels.Loopback[id][device]
	}
	return tunnel.DirectEndpoint(v.Nodes[id], v.Routes[id], device)
}

// isForwarded reports whether a node is reached through port forwards or 1:1 NAT.
func isForwarded(r overlay.NodeRecord) bool { return r.Private.IsValid() && !r.NATed() }

// holdsMapping reports whether this node must keep its router's mapping for a peer open. The peer replies
// to the port from which the router sends, and that need not be the forwarded one. See
// overlay/paths/DESIGN.md.
func (v View) holdsMapping(id overlay.NodeID) bool {
	private := v.Nodes[id].Private
	staysInSite := private.IsValid() && v.Routes[id].Tunnel == private
	return isForwarded(v.Nodes[v.Self]) && !staysInSite && !v.needsPath(id)
}

// hasNATedNode reports whether this node or another participant of an encrypted network is behind NAT.
func (v View) hasNATedNode(n Network) bool {
	nated := func(id overlay.NodeID) bool { return v.Nodes[id].NATed() }
	return n.Encrypted && (nated(v.Self) || slices.ContainsFunc(n.Participants, nated))
}
