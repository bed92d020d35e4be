package state

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// A node's report (overlay.Held) is the part of its cached cluster state that is newer than a given
// revision. It may include a summary (overlay.Told) with the IDs of all networks and services that
// the node knows, which reveals what was removed.

// nodeReport is a report and the node that sent it.
type nodeReport struct {
	overlay.Held
	node overlay.NodeID
}

// summary returns the report's summary, or nil if it has none.
func (r nodeReport) summary() *overlay.Told { return r.Told }

// stateRevision returns the revision of the node's copy of the cluster state. The report's Revision
// may be higher, because it includes leases that were granted directly.
func (r nodeReport) stateRevision() uint64 {
	if summary := r.summary(); summary != nil {
		return summary.Revision
	}
	return r.Revision
}

// nodeSummary is a summary and the node that sent it.
type nodeSummary struct {
	overlay.Told
	node overlay.NodeID
}

// showsRemoval reports whether a summary shows that the service was removed.
func showsRemoval(summary *overlay.Told, s overlay.Service) bool {
	if s.Created > summary.Revision || summary.Services[s.ID] {
		return false
	}
	listsAllServices := summary.Networks[s.Network]
	return listsAllServices || summary.Lacks(s.Network, s.Created)
}

// divergence returns the last entry that this history is known to share with the other nodes, the
// rows that it has changed since, and the nodes that hold a later or a different history.
func (s *State) divergence(input RecoveryInput) (base uint64, edited map[rowKey]bool, ahead []overlay.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()

	t := s.tables
	for id, report := range input.Held {
		summary := report.Told
		if summary == nil {
			continue
		}
		differs := input.Forked && summary.Digest != "" && summary.Digest != s.journal.digestAt(summary.Revision)
		if summary.Revision > t.applied || differs {
			ahead = append(ahead, id)
		}
	}
	if !input.Forked {
		return t.applied, nil, ahead
	}

	// The fork itself is not recorded. A row that is identical on both sides predates it.
	base = s.journal.watermark
	for _, id := range ahead {
		base = max(base, t.newestShared(input.Held[id]))
	}
	edited, _ = s.journal.since(base)
	return base, edited, ahead
}

// newestShared returns the highest index of a row that is both in this state and in the report.
func (t *tables) newestShared(report overlay.Held) (index uint64) {
	for id, n := range report.Nodes {
		if sameJSON(n, t.nodes.rows[id]) {
			index = max(index, n.Index)
		}
	}

	for id := range report.Networks {
		if own := t.networks.rows[id]; own != nil {
			index = max(index, own.def.Created)
		}
	}

	for id, s := range report.Services {
		own := t.services.rows[id]
		if own == nil {
			continue
		}
		if sameJSON(s, own) {
			index = max(index, own.Updated)
		} else {
			index = max(index, own.Created)
		}
	}

	for _, signed := range report.Leases {
		lease, ok := decodeLease(signed)
		if !ok {
			continue
		}
		if n := t.networks.rows[lease.Network]; n != nil && bytes.Equal(n.leases[lease.Node].Body, signed.Body) {
			index = max(index, lease.Index)
		}
	}
	return index
}

// examineReports decides which nodes to trust, orders those that are ahead, and finds the newest
// checkpoint and settings that can be verified.
func (m *merger) examineReports(reports map[overlay.NodeID]overlay.Held, ahead []overlay.NodeID) {
	m.trusted = m.currentManagers(reports)

	for _, id := range ahead {
		m.ahead = append(m.ahead, nodeReport{Held: reports[id], node: id})
	}
	slices.SortFunc(m.ahead, func(a, b nodeReport) int {
		return cmp.Or(cmp.Compare(b.stateRevision(), a.stateRevision()), cmp.Compare(a.node, b.node))
	})

	m.findVerifiedSettings()
}

// currentManagers returns the reporting nodes that are managers in this state, unless a report
// proves their removal.
func (m *merger) currentManagers(reports map[overlay.NodeID]overlay.Held) map[overlay.NodeID]bool {
	managers := map[overlay.NodeID]bool{}
	for id := range reports {
		managers[id] = m.Nodes[id].Role == overlay.Manager
	}

	for _, report := range reports {
		for _, signed := range report.Removals {
			if removal, err := m.trust().CheckRemoval(signed); err == nil {
				delete(managers, removal.Node)
			}
		}
	}
	return managers
}

// findVerifiedSettings sets m.checkpoint and m.settings. Settings are verified if they match a
// signed checkpoint or come from a manager.
func (m *merger) findVerifiedSettings() {
	newest := m.base
	for _, report := range m.ahead {
		checkpoint, err := m.trust().CheckCheckpoint(report.Checkpoint)
		hasCheckpoint := err == nil
		if hasCheckpoint && (m.checkpoint == nil || checkpoint.Index > m.checkpoint.Index) {
			m.checkpoint = &checkpoint
		}
		if report.Settings == nil {
			continue
		}

		var verifiedAt uint64
		if hasCheckpoint && checkpoint.Settings == report.Settings.Digest() {
			verifiedAt = checkpoint.Index
		} else if m.trusted[report.node] {
			verifiedAt = report.stateRevision()
		}
		if verifiedAt > newest {
			m.settings = report.Settings
			newest = verifiedAt
		}
	}
}

// reportOf returns the report of a node that is ahead. For any other node it returns an empty report
// and false.
func (m *merger) reportOf(node overlay.NodeID) (nodeReport, bool) {
	for _, report := range m.ahead {
		if report.node == node {
			return report, true
		}
	}
	return nodeReport{}, false
}

// collectSummaries records the summaries from which removals are adopted. It records none after a
// fork, when they would also lack what this manager has created since.
func (m *merger) collectSummaries(reports map[overlay.NodeID]overlay.Held) {
	if m.forked {
		return
	}

	for _, id := range sortedKeys(reports) {
		if reports[id].Told == nil {
			continue
		}
		summary := nodeSummary{Told: *reports[id].Told, node: id}
		m.summaries = append(m.summaries, summary)
		if summary.Revision > m.newestSummary.Revision {
			m.newestSummary = summary
		}
	}
}
