package plan

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// NATPeers returns the WireGuard peers whose endpoints are found by probing. They need an entry in Tunnels.Loopback.
func (v View) NATPeers() (peers []overlay.NodeID) {
	for _, n := range v.Networks {
		if !n.Encrypted {
			continue
		}
		for _, id := range n.Participants {
			if id != v.Self && v.Nodes[id].WireGuard != nil && v.needsPath(id) {
				peers = append(peers, id)
			}
		}
	}

	slices.Sort(peers)
	return slices.Compact(peers)
}

// needsPath reports whether a peer or this node is NATed, or the route between them is indirect.
func (v View) needsPath(id overlay.NodeID) bool {
	return v.Nodes[id].NATed() || v.Nodes[v.Self].NATed() || v.Routes[id].Indirect
}

// wgEndpoint returns the endpoint of a peer's device, and reports whether WireGuard may roam away
// from it. WireGuard never gets an unproven address across NAT, because its handshakes would
// interfere with hole punching.
func (v View) wgEndpoint(id overlay.NodeID, device int) (at netip.AddrPort, roams bool) {
	peer := v.Nodes[id]
	if v.needsPath(id) {
		return v.Tunnels.Loopback[id][device], true
	}
	return netip.AddrPortFrom(cmp.Or(v.Routes[id].Tunnel, peer.DataPath()), peer.WireGuard.Tunnels[device].Port), false
}

// isForwarded reports whether a node is reached through port forwards or 1:1 NAT.
func isForwarded(r overlay.NodeRecord) bool { return r.Private.IsValid() && !r.NATed() }

// holdsMapping reports whether this node must keep its router's mapping for a peer open. The peer replies
// to the port from which the router sends, and that need not be the forwarded one. See
// docs/dev/decisions/0098-forwarded-nodes-send-keepalives.md.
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
