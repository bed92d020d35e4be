//go:build linux

package doctor

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls/rows"
)

// cleartextNetworks returns a warning for each unencrypted network that this node shares with a
// peer at a public address.
func (m *Membership) cleartextNetworks() (warnings []string) {
	state := m.ClusterState
	self := m.Credentials.Identity().Node
	for _, n := range state.Networks.All() {
		if _, joined := state.Leases[n.ID][self]; !joined || !rows.IsCleartext(n) {
			continue
		}

		participants := map[overlay.NodeID]overlay.Node{}
		for id := range state.Leases[n.ID] {
			participants[id] = state.Nodes[id]
		}
		public := rows.PublicPeers(self, participants, m.Gossip.Record)
		warnings = append(warnings, rows.Cleartext([]string{n.Name}, public)...)
	}

	slices.Sort(warnings)
	return warnings
}

func cleartext(r Readings) (out findings) {
	for _, warning := range r.Cleartext {
		out.add("public addresses", overlay.Warning,
			"heddle network create NAME --encrypted   # then attach the workloads to the new network", "%s", warning)
	}
	return out
}
