// Package conflicts leaves a MAC with the node whose workload had it first, and a WireGuard key with
// the node that had it first. A node that says it has another's would get what is sent to that one.
//
// It is pure, and costs in proportion to what is new.
package conflicts

import (
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Report has a line for each node that says it has what another had first.
type Report struct {
	self  overlay.NodeID
	facts *overlay.Facts
	lines map[claimant]string
}

// claimant is a node that says so, of MACs of a network or without one of WireGuard keys.
type claimant struct {
	network overlay.NetworkID
	node    overlay.NodeID
}

// NewReport begins a report for a node.
func NewReport(self overlay.NodeID, f *overlay.Facts) *Report {
	return &Report{self, f, map[claimant]string{}}
}

// Lines are all lines, sorted.
func (r *Report) Lines() []string { return slices.Sorted(maps.Values(r.lines)) }

// New are the lines that an earlier report, which may be nil, had none of their kind for: each
// after the name of the node.
func (r *Report) New(before *Report) iter.Seq2[string, string] {
	return func(yield func(node, line string) bool) {
		for at, line := range r.lines {
			if before != nil && before.lines[at] != "" {
				continue
			}
			if !yield(r.facts.NodeName(at.node), line) {
				return
			}
		}
	}
}

// number is that of a node in its cluster, or the highest where it is not known.
func (r *Report) number(id overlay.NodeID) uint32 {
	if n, known := r.facts.Nodes[id]; known {
		return n.Number
	}
	return ^uint32(0)
}

// MACs remembers who had the MACs of one network's workloads first. The zero value knows of none.
type MACs struct {
	holders holders[overlay.MAC]
	claims  []*overlay.Claim // that were taken in
}

// macOf is a node's word that a workload of its own has a MAC.
type macOf struct {
	mac  overlay.MAC
	node overlay.NodeID
}

// Undisputed leaves out of a network's claims those of other nodes to a MAC of heddle's own, which
// are given with whose they are, or to one that another node's workload had first.
func (m *MACs) Undisputed(
	r *Report, n overlay.Network, claims []*overlay.Claim, heddles map[overlay.MAC]string,
) []*overlay.Claim {
	overlay.ClaimChanges(m.claims, claims, func(old, now *overlay.Claim) {
		if old != nil && now != nil && old.Record.MAC == now.Record.MAC &&
			old.Record.Owner == now.Record.Owner {
			return
		}
		if now != nil {
			m.holders.add(now.Record.MAC, now.Record.Owner)
		}
		if old != nil {
			m.holders.remove(old.Record.MAC, old.Record.Owner)
		}
	})
	m.claims = claims
	first := map[macOf]overlay.NodeID{} // who had the MAC of one that came later
	for _, d := range m.holders.settle(r.number) {
		first[macOf{d.what, d.late}] = d.first
	}
	taken := len(first) > 0
	for mac := range heddles {
		taken = taken || m.holders.has(mac)
	}
	if !taken {
		return claims
	}
	return slices.DeleteFunc(slices.Clone(claims), func(c *overlay.Claim) bool {
		whose, by := heddles[c.Record.MAC], first[macOf{c.Record.MAC, c.Record.Owner}]
		if whose == "" && by == "" {
			return false
		}
		if whose == "" {
			whose = workloadWith(claims, macOf{c.Record.MAC, by}) + " on " + r.facts.NodeName(by)
		}
		r.addMAC(n, &c.Record, whose)
		return c.Record.Owner != r.self
	})
}

// addMAC reports a node's claim to a MAC in a network. One line for each node is enough.
func (r *Report) addMAC(n overlay.Network, c *overlay.Record, whose string) {
	at := claimant{n.ID, c.Owner}
	if r.lines[at] != "" {
		return
	}
	node := r.facts.NodeName(c.Owner)
	r.lines[at] = fmt.Sprintf("%s on %s is said to have MAC %s in network %s, which %s had first and keeps: nothing reaches %s; attach it again without --mac, or if the node lies remove it with `heddle node rm %s`",
		c.Workload, node, c.MAC, n.Name, whose, c.Workload, node)
}

func workloadWith(claims []*overlay.Claim, of macOf) string {
	for _, c := range claims {
		if c.Record.MAC == of.mac && c.Record.Owner == of.node {
			return c.Record.Workload
		}
	}
	return ""
}

// Keys remembers who had WireGuard keys first. The zero value knows of none.
type Keys struct {
	holders holders[overlay.WireGuardKey]
	said    map[overlay.NodeID][2]overlay.WireGuardKey // that were taken in
}

// Undisputed takes WireGuard from the records of nodes that say they have a key which another had
// first: that one would be out of reach. What this node says of itself always counts here.
func (k *Keys) Undisputed(
	r *Report, nodes map[overlay.NodeID]overlay.NodeRecord,
) map[overlay.NodeID]overlay.NodeRecord {
	k.takeIn(nodes)
	for _, d := range k.holders.settle(r.number) {
		first, second := r.facts.NodeName(d.first), r.facts.NodeName(d.late)
		r.lines[claimant{node: d.late}] = fmt.Sprintf("nodes %s and %s both say that they have the WireGuard key %s; %s had it first and keeps it: %s is out of reach in encrypted networks; give it another with `heddle key rotate` there, or if it lies remove it with `heddle node rm %s`",
			first, second, d.what, first, second, second)
		if d.late == r.self {
			d.late = d.first
		}
		node := nodes[d.late]
		node.WireGuard = nil
		nodes[d.late] = node
	}
	return nodes
}

func (k *Keys) takeIn(nodes map[overlay.NodeID]overlay.NodeRecord) {
	if k.said == nil {
		k.said = map[overlay.NodeID][2]overlay.WireGuardKey{}
	}
	for id, was := range k.said {
		if nodes[id].WireGuard == nil {
			k.remove(id, was)
			delete(k.said, id)
		}
	}
	for id, node := range nodes {
		if node.WireGuard == nil {
			continue
		}
		now := [2]overlay.WireGuardKey{node.WireGuard.Tunnels[0].Key, node.WireGuard.Tunnels[1].Key}
		if was := k.said[id]; was != now {
			k.holders.add(now[0], id)
			k.holders.add(now[1], id)
			k.remove(id, was)
			k.said[id] = now
		}
	}
}

func (k *Keys) remove(id overlay.NodeID, was [2]overlay.WireGuardKey) {
	k.holders.remove(was[0], id)
	k.holders.remove(was[1], id)
}
