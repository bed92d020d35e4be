package state

import (
	"crypto/ed25519"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// resigned returns the nodes' reports with statements re-signed by this state's key if they were
// signed by a newer key that the CA has certified.
//
// It is only safe if the other managers are gone. In a running cluster, an unknown key may be one
// that was rotated out.
func (m *merger) resigned(reports map[overlay.NodeID]overlay.Held) map[overlay.NodeID]overlay.Held {
	reports = maps.Clone(reports)
	for id, report := range reports {
		if trust := m.trustNewerKeys(report.Ring); len(trust.Ring) > 0 {
			reports[id] = resignReport(report, trust, m.signingKey())
		}
	}
	return reports
}

// trustNewerKeys returns a Trust with those keys of ring that this state lacks and its CA has
// certified.
func (m *merger) trustNewerKeys(ring []overlay.RingKey) overlay.Trust {
	trust := overlay.Trust{Place: m.Place, CA: publicKeyOf(m.CAKey)}
	for _, key := range ring {
		if slices.ContainsFunc(m.Ring, func(own overlay.RingKey) bool { return own.ID == key.ID }) {
			continue
		}
		candidate := overlay.Trust{Place: trust.Place, CA: trust.CA, Ring: []overlay.RingKey{key}}
		if candidate.CheckRing() == nil {
			trust.Ring = append(trust.Ring, key)
		}
	}
	return trust
}

// resignReport re-signs with key the statements that are valid under trust, and leaves the others
// unchanged.
func resignReport(report overlay.Held, trust overlay.Trust, key ed25519.PrivateKey) overlay.Held {
	report.Nodes = maps.Clone(report.Nodes)
	for id, n := range report.Nodes {
		if _, err := trust.CheckIdentity(n.Identity); err == nil {
			n.Identity = n.Identity.Resigned(overlay.DomainIdentity, key)
			report.Nodes[id] = n
		}
	}

	report.Removals = maps.Clone(report.Removals)
	for id, removal := range report.Removals {
		if _, err := trust.CheckRemoval(removal); err == nil {
			report.Removals[id] = removal.Resigned(overlay.DomainRemoval, key)
		}
	}

	report.Leases = slices.Clone(report.Leases)
	for i, lease := range report.Leases {
		if _, err := trust.CheckLease(lease); err == nil {
			report.Leases[i] = lease.Resigned(overlay.DomainLease, key)
		}
	}

	if _, err := trust.CheckCheckpoint(report.Checkpoint); err == nil {
		report.Checkpoint = report.Checkpoint.Resigned(overlay.DomainCheckpoint, key)
	}
	return report
}
