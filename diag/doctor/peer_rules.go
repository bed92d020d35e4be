//go:build linux

package doctor

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// maxInspectedPeers limits the cost of an inspection. `heddle doctor` evaluates the rules for maxPeers.
const maxInspectedPeers = 8

// readPeerRules returns the host's rules that block single nodes, for at most limit nodes, the failing ones
// first. probed has the results of doctor's own probes, if any.
func (m *Membership) readPeerRules(kr kernelReader, link string, limit int, probed []Peer) []ruleset.Problem {
	if m.self().NATed() {
		return nil
	}

	var failing, others []overlay.PeerStatus
	for _, peer := range m.Paths {
		failedProbe := func(p Peer) bool {
			return p.Name == peer.Name && cmp.Or(p.controlPortErr(), p.GossipTCPErr, p.GossipUDPErr) != ""
		}
		isImpaired := slices.ContainsFunc(m.DataPaths[peer.Node], overlay.DataPath.Impaired)
		switch {
		case m.ClusterState.Nodes[peer.Node].NATed(), peer.Path.Kind == overlay.PathDirect: // it uses another address
		case peer.State == "dead", peer.Path.Kind == overlay.PathRelayed, isImpaired, slices.ContainsFunc(probed, failedProbe):
			failing = append(failing, peer)
		default:
			others = append(others, peer)
		}
	}

	var peers []ruleset.Peer
	for i, peer := range slices.Concat(failing, others) {
		if i < limit {
			peers = append(peers, ruleset.Peer{Name: peer.Name, Ports: m.portsOf(peer.Node), IsFailing: i < len(failing)})
		}
	}
	found, _ := kr.kernel.PeerProblems(link, peers) // the check of the whole firewall reports a failure
	return found
}

// portsOf returns the ports that a peer needs, with its address for each. That of VXLAN comes first.
func (m *Membership) portsOf(id overlay.NodeID) (ports []ruleset.Port) {
	add := func(proto string, number uint16, peer netip.Addr) {
		if peer.IsValid() {
			ports = append(ports, ruleset.Port{Proto: proto, Number: number, From: ruleset.Sources{Nodes: []netip.Addr{peer.WithZone("")}}})
		}
	}

	record, _ := m.Gossip.Record(id)
	for _, number := range m.FramePorts {
		add("udp", number, record.DataPath())
	}
	control := cmp.Or(record.Control, m.ClusterState.Nodes[id].Control).Addr()
	add("tcp", m.Ports.Control, control)
	add("tcp", m.Ports.Gossip, control)
	add("udp", m.Ports.Gossip, control)
	return ports
}

// peerRules only warns, because a relay may carry the traffic, and other checks report what fails.
func peerRules(c Cluster) (out findings) {
	for _, p := range c.PeerRules {
		found := p.Summary()
		switch {
		case strings.Contains(p.Chain, " f2b-"):
			found += " (fail2ban has banned it, so also add the nodes to its ignoreip)"
		case p.Remedy.Temporary:
			found += " (save the ruleset after the fix, or a reboot undoes it)"
		}
		out.add("firewall", overlay.Warning, p.Remedy.Command, "%s", found)
	}
	return out.listedAs(problem.HostFirewall)
}

// peerRuleProblems is peerRules for the list, in which a rule's port ties it to the path that it blocks.
func peerRuleProblems(c Cluster) []problem.Problem {
	all := peerRules(c).problems()
	for i := range all {
		all[i].Port = c.PeerRules[i].Port
	}
	return all
}
