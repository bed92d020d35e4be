// Package conflicts resolves duplicate claims to MAC addresses and WireGuard keys in favor of the
// node that claimed them first. Otherwise a node could divert another node's traffic.
//
// The package performs no I/O, and its cost is proportional to the number of changes.
package conflicts

import (
	"iter"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/claims"
	"github.com/heddle-net/heddle/overlay/immutable"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Report has a line for each node that claims something already in use.
type Report struct {
	self    overlay.NodeID
	cluster *overlay.ClusterState
	lines   map[claimant]problem.Problem
}

// claimant identifies a report line. The network is empty for WireGuard keys.
type claimant struct {
	network overlay.NetworkID
	node    overlay.NodeID
}

// NewReport returns an empty report for node self.
func NewReport(self overlay.NodeID, cluster *overlay.ClusterState) *Report {
	return &Report{self: self, cluster: cluster, lines: map[claimant]problem.Problem{}}
}

// Clone returns a copy of r, to which more conflicts can be added.
func (r *Report) Clone() *Report {
	return &Report{self: r.self, cluster: r.cluster, lines: maps.Clone(r.lines)}
}

// Problems returns the conflicts, sorted by their text.
func (r *Report) Problems() []problem.Problem {
	return slices.SortedFunc(maps.Values(r.lines), func(a, b problem.Problem) int { return strings.Compare(a.Text, b.Text) })
}

// NewSince yields the node name and line of each conflict that is not in before, which may be nil.
func (r *Report) NewSince(before *Report) iter.Seq2[string, string] {
	return func(yield func(node, line string) bool) {
		for key, line := range r.lines {
			if before != nil && before.lines[key].Text != "" {
				continue
			}
			if !yield(r.cluster.NodeName(key.node), line.String()) {
				return
			}
		}
	}
}

// number returns a node's number in the cluster, or the maximum if the node is unknown.
func (r *Report) number(id overlay.NodeID) uint32 {
	if n, known := r.cluster.Nodes[id]; known {
		return n.Number
	}
	return math.MaxUint32
}

// MACs tracks which node first claimed each MAC address in a network. The zero value is ready to
// use.
type MACs struct {
	holders holders[overlay.MAC]
	claims  []*overlay.Claim // from the previous call

	// These select the claims that lose their MAC address, and those that remain.
	reserved      map[overlay.MAC]string
	firstClaimant map[macClaim]overlay.NodeID // by later claim
	losers, kept  claims.Filter
}

// macClaim is a node's claim to a MAC address.
type macClaim struct {
	mac  overlay.MAC
	node overlay.NodeID
}

// Resolve returns the claims without the remote ones whose MAC address was first claimed by another
// node or is in reserved, which maps heddle's own MAC addresses to their descriptions. It adds the
// conflicts to r. all and reserved are immutable.
func (m *MACs) Resolve(
	r *Report, n overlay.Network, all []*overlay.Claim, reserved map[overlay.MAC]string,
) []*overlay.Claim {
	m.update(all)

	firstClaimant := map[macClaim]overlay.NodeID{}
	for _, c := range m.holders.resolve(r.number) {
		firstClaimant[macClaim{mac: c.value, node: c.later}] = c.first
	}
	sameReserved := immutable.SameMap(reserved, m.reserved) || maps.Equal(reserved, m.reserved)
	if !sameReserved || !maps.Equal(firstClaimant, m.firstClaimant) {
		m.losers, m.kept = claims.Filter{}, claims.Filter{}
	}
	m.reserved, m.firstClaimant = reserved, firstClaimant

	losers := m.losers.Where(all, m.loses)
	if len(losers) == 0 {
		m.kept = claims.Filter{}
		return all
	}

	for _, c := range losers {
		r.addMAC(n, &c.Record, func() string { return m.describeHolder(r, &c.Record) })
	}
	return m.kept.Where(all, func(c *overlay.Claim) bool { return c.Record.Owner == r.self || !m.loses(c) })
}

// loses reports whether a claim's MAC address is reserved, or was first claimed by another node.
func (m *MACs) loses(c *overlay.Claim) bool {
	record := &c.Record
	return m.reserved[record.MAC] != "" || m.firstClaimant[macClaim{mac: record.MAC, node: record.Owner}] != ""
}

// describeHolder names what has the MAC address that a record loses.
func (m *MACs) describeHolder(r *Report, record *overlay.Record) string {
	if holder := m.reserved[record.MAC]; holder != "" {
		return holder
	}
	node := m.firstClaimant[macClaim{mac: record.MAC, node: record.Owner}]
	return workloadWith(m.claims, macClaim{mac: record.MAC, node: node}) + " on " + r.cluster.NodeName(node)
}

// update applies the differences between all and the claims of the previous call.
func (m *MACs) update(all []*overlay.Claim) {
	overlay.ClaimChanges(m.claims, all, func(before, after *overlay.Claim) {
		replaced := before != nil && after != nil
		if replaced && before.Record.MAC == after.Record.MAC && before.Record.Owner == after.Record.Owner {
			return
		}

		if after != nil {
			m.holders.add(after.Record.MAC, after.Record.Owner)
		}
		if before != nil {
			m.holders.remove(before.Record.MAC, before.Record.Owner)
		}
	})
	m.claims = all
}

// addMAC reports a conflicting claim to a MAC address, at most once per node and network.
func (r *Report) addMAC(n overlay.Network, record *overlay.Record, holder func() string) {
	key := claimant{network: n.ID, node: record.Owner}
	if r.lines[key].Text != "" {
		return
	}

	node := r.cluster.NodeName(record.Owner)
	r.lines[key] = problem.New(problem.DuplicateIdentifier, problem.Subject{},
		"%s on %s claims MAC address %s in network %s, which %s had first, so %s is unreachable",
		record.Workload, node, record.MAC, n.Name, holder(), record.Workload).
		Fix("attach it again without --mac or, if the node is compromised, remove it with `heddle node rm %s`", node)
}

func workloadWith(all []*overlay.Claim, claim macClaim) string {
	for _, c := range all {
		if c.Record.MAC == claim.mac && c.Record.Owner == claim.node {
			return c.Record.Workload
		}
	}
	return ""
}

// Keys tracks which node first claimed each WireGuard key. The zero value is ready to use.
type Keys struct {
	holders holders[overlay.WireGuardKey]
	claimed map[overlay.NodeID][2]overlay.WireGuardKey // from the previous call
}

// Resolve removes the WireGuard settings of nodes that claim a key that another node had first,
// which would otherwise become unreachable. This node's own settings are always kept.
func (k *Keys) Resolve(
	r *Report, nodes map[overlay.NodeID]overlay.NodeRecord,
) map[overlay.NodeID]overlay.NodeRecord {
	k.update(nodes)

	for _, c := range k.holders.resolve(r.number) {
		first, second := r.cluster.NodeName(c.first), r.cluster.NodeName(c.later)
		r.lines[claimant{node: c.later}] = problem.New(problem.DuplicateIdentifier, problem.Subject{},
			"nodes %s and %s both claim WireGuard key %s; %s had it first, so %s is unreachable in encrypted networks",
			first, second, c.value, first, second).
			Fix("run `heddle key rotate` on that node or, if it is compromised, remove it with `heddle node rm %s`", second)

		loser := c.later
		if loser == r.self {
			loser = c.first
		}
		node := nodes[loser]
		node.WireGuard = nil
		nodes[loser] = node
	}
	return nodes
}

func (k *Keys) update(nodes map[overlay.NodeID]overlay.NodeRecord) {
	if k.claimed == nil {
		k.claimed = map[overlay.NodeID][2]overlay.WireGuardKey{}
	}

	for id, old := range k.claimed {
		if nodes[id].WireGuard == nil {
			k.remove(id, old)
			delete(k.claimed, id)
		}
	}

	for id, node := range nodes {
		if node.WireGuard == nil {
			continue
		}
		keys := [2]overlay.WireGuardKey{node.WireGuard.Tunnels[0].Key, node.WireGuard.Tunnels[1].Key}
		if old := k.claimed[id]; old != keys {
			k.holders.add(keys[0], id)
			k.holders.add(keys[1], id)
			k.remove(id, old)
			k.claimed[id] = keys
		}
	}
}

func (k *Keys) remove(id overlay.NodeID, old [2]overlay.WireGuardKey) {
	k.holders.remove(old[0], id)
	k.holders.remove(old[1], id)
}
