package rows

import (
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// PublicPeers describes the nodes other than self whose VXLAN traffic uses a public address, sorted
// by name.
func PublicPeers(
	self overlay.NodeID, nodes map[overlay.NodeID]overlay.Node, record func(overlay.NodeID) (overlay.NodeRecord, bool),
) (peers []string) {
	for id, n := range nodes {
		r, _ := record(id)
		if id != self && overlay.IsPublic(r.DataPath()) {
			peers = append(peers, fmt.Sprintf("%s (%s)", n.Name, r.DataPath()))
		}
	}
	slices.Sort(peers)
	return peers
}

// IsCleartext reports whether a network sends unencrypted VXLAN between nodes.
func IsCleartext(n overlay.Network) bool { return n.Driver == overlay.DriverOverlay && !n.Encrypted }

// Cleartext returns a warning that unencrypted networks reach the given PublicPeers, unless either
// list is empty.
func Cleartext(networks, publicPeers []string) []string {
	if len(networks) == 0 || len(publicPeers) == 0 {
		return nil
	}
	warning := fmt.Sprintf(
		"traffic in %s is not encrypted and uses public addresses to reach %s, so anyone on the path can read or spoof it; use a network created with --encrypted",
		overlay.Several(networks), overlay.Several(publicPeers))
	return []string{warning}
}
