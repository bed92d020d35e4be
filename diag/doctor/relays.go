//go:build linux

package doctor

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Relay is the state of this node's connection to a relay.
type Relay struct {
	Name        string
	Err         string // "" if it is connected, or is this node
	ForPair     bool   // it was chosen for a pair of nodes, and is not one of the relays for NATed nodes
	OtherFamily bool   // this node has no address in the family of the relay's
}

// readRelays returns the relays for NATed nodes, and those that this node uses for single peers.
func (m *Membership) readRelays(kr kernelReader) (all []Relay) {
	nodes := m.ClusterState.Nodes
	forNAT := overlay.Relays(nodes)
	if self := m.self(); slices.Contains(forNAT, self.ID) {
		all = append(all, Relay{Name: self.Name})
	}
	for _, s := range m.Relays {
		node := nodes[s.Relay]
		all = append(all, Relay{
			Name:        node.Name,
			Err:         causeOf(s.Err),
			ForPair:     !slices.Contains(forNAT, s.Relay),
			OtherFamily: s.Err != nil && !m.hasFamilyOf(kr, node.Control.Addr()),
		})
	}
	return all
}

// hasFamilyOf reports whether this node's data-path address, or that of a NIC, is in addr's family.
func (m *Membership) hasFamilyOf(kr kernelReader, addr netip.Addr) bool {
	local, err := kr.kernel.GlobalAddrs()
	for _, a := range local {
		if !a.Virtual && a.Addr.Is4() == addr.Is4() {
			return true
		}
	}
	return err != nil || m.DataPath.Is4() == addr.Is4()
}

func relays(c Cluster) (out findings) {
	const name = "relays"
	var working, forNAT []string
	for _, r := range c.Relays {
		if r.Err == "" {
			working = append(working, r.Name)
		}
		if r.Err == "" && !r.ForPair {
			forNAT = append(forNAT, r.Name)
		}
	}

	for _, r := range c.Relays {
		isExplained := r.OtherFamily || c.hasFallbackTo(r.Name)
		if r.Err == "" || (isExplained && len(working) > 0) {
			continue
		}

		verdict, role := overlay.Warning, "a relay for NATed nodes"
		if r.ForPair { // if a peer still depends on it, peers reports the problem
			role = "a relay for peers without a direct path"
		} else if len(working) == 0 {
			verdict = overlay.Problem
		}
		out.add(name, verdict,
			"heddle doctor   # on "+r.Name+", to see whether heddle is stopped or its firewall blocks this node",
			"cannot connect to the control port of %s, %s: %s", r.Name, role, r.Err)
	}

	if len(forNAT) == 0 {
		return out
	}
	return out.orGood(name, "NATed nodes are reached through %s", overlay.Several(forNAT))
}

// natedPeerDown returns the finding for a NATed peer that does not respond. Its ports cannot be
// probed, so the cause is visible only on that host.
func natedPeerDown(p Peer) findings {
	return finding("peers", overlay.Problem,
		"heddle doctor   # on "+p.Name+", to see whether heddle is stopped or cannot reach the relays",
		"%s is behind NAT and does not respond through any relay: %s", p.Name, p.ControlErr)
}
