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
) (out []string) {
	for id, n := range nodes {
		if r, _ := record(id); id != self && overlay.IsPublic(r.DataPath()) {
			out = append(out, fmt.Sprintf("%s (%s)", n.Name, r.DataPath()))
		}
	}
	slices.Sort(out)
	return out
}

// IsCleartext reports whether a network sends unencrypted VXLAN between nodes.
func IsCleartext(n overlay.Network) bool { return n.Driver == overlay.DriverOverlay && !n.Encrypted }

// Cleartext returns a warning that unencrypted networks reach the given PublicPeers, unless either
// list is empty.
func Cleartext(networks, public []string) []string {
	if len(networks) == 0 || len(public) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("traffic in %s is not encrypted and uses public addresses to reach %s, so anyone on the path can read or spoof it; use a network created with --encrypted",
		overlay.Several(networks), overlay.Several(public))}
}
