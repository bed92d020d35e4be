//go:build linux

package doctor

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Relay is the state of this node's connection to a relay.
type Relay struct {
	Name string
	Err  string // "" if it is connected, or is this node
}

// readRelays returns the cluster's relays, or nil if it has no NATed node.
func (m *Membership) readRelays() (all []Relay) {
	nodes := m.ClusterState.Nodes
	if self := m.self(); slices.Contains(overlay.Relays(nodes), self.ID) {
		all = append(all, Relay{Name: self.Name})
	}
	for _, s := range m.Relays {
		all = append(all, Relay{Name: nodes[s.Relay].Name, Err: causeOf(s.Err)})
	}
	return all
}

func relays(c Cluster) (out findings) {
	const name = "relays"
	if len(c.Relays) == 0 {
		return nil
	}

	var working []string
	for _, r := range c.Relays {
		if r.Err == "" {
			working = append(working, r.Name)
		}
	}

	verdict := overlay.Warning
	if len(working) == 0 {
		verdict = overlay.Problem
	}
	for _, r := range c.Relays {
		if r.Err != "" {
			out.add(name, verdict,
				"heddle doctor   # on "+r.Name+", to see whether heddle is stopped or its firewall blocks this node",
				"cannot connect to the control port of %s, a relay for NATed nodes: %s", r.Name, r.Err)
		}
	}
	return out.orGood(name, "NATed nodes are reached through %s", overlay.Several(working))
}

// natedPeerDown returns the finding for a NATed peer that does not respond. Its ports cannot be
// probed, so the cause is visible only on that host.
func natedPeerDown(p Peer) findings {
	return finding("peers", overlay.Problem,
		"heddle doctor   # on "+p.Name+", to see whether heddle is stopped or cannot reach the relays",
		"%s is behind NAT and does not respond through any relay: %s", p.Name, p.ControlErr)
}
