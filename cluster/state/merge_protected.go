package state

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
)

// Workers may not change a protected network or its services (see access.Protected), so a recovery
// accepts their copies only if they match the digests in a signed checkpoint.

// laterCheckpoint returns the newest checkpoint if it is ahead of this state, or the zero value.
func (m *merger) laterCheckpoint() overlay.Checkpoint {
	if m.checkpoint == nil || m.checkpoint.Index <= m.base {
		return overlay.Checkpoint{}
	}
	return *m.checkpoint
}

// mustVerify reports whether a node's copy of the network or its services has to match the
// checkpoint.
func (m *merger) mustVerify(from overlay.NodeID, n overlay.Network) bool {
	if m.legacy || m.trusted[from] {
		return false
	}

	params := m.Params
	adoptsParams := m.settings != nil && !m.isLate() && !m.edited[rowKey{kind: paramsRow}]
	if adoptsParams {
		params = m.settings.Params
	}

	_, inCheckpoint := m.laterCheckpoint().Protected[n.ID]
	return inCheckpoint || access.Protected(params, n)
}

// networkOrID returns this state's version of a network. If it has none, only the ID is set.
func (m *merger) networkOrID(id overlay.NetworkID) overlay.Network {
	n := m.Networks[id].Network
	n.ID = id
	return n
}

// acceptsSpec reports whether the node's version of network n may be adopted.
func (m *merger) acceptsSpec(from overlay.NodeID, n overlay.Network, reported overlay.NetworkSpec) bool {
	if !m.mustVerify(from, n) {
		return true
	}
	return m.laterCheckpoint().Protected[n.ID].Spec == shortDigest(reported)
}

// acceptsNewNetwork reports whether a network that this state lacks may be adopted from the node.
func (m *merger) acceptsNewNetwork(from overlay.NodeID, n overlay.Network) bool {
	if _, exists := m.Networks[n.ID]; exists || m.acceptsSpec(from, n, n.NetworkSpec) {
		return true
	}

	// Without digests, a lease at least proves that the managers created the network. Dropping it
	// would disconnect its workloads.
	hasDigests := m.laterCheckpoint().Protected != nil
	if !hasDigests && m.reportsLease(from, n.ID) {
		m.noteUpdated("network " + n.Name + " (as a worker reports it; check its settings)")
		return true
	}

	if n.Created > m.base {
		m.refusedNetworks = append(m.refusedNetworks, n)
	}
	return false
}

// reportsLease reports whether the node's report contains a valid lease in the network.
func (m *merger) reportsLease(node overlay.NodeID, network overlay.NetworkID) bool {
	report, _ := m.reportOf(node)
	return slices.ContainsFunc(report.Leases, func(signed overlay.Signed) bool {
		if lease, ok := decodeLease(signed); !ok || lease.Network != network {
			return false
		}
		_, err := m.trust().CheckLease(signed)
		return err == nil
	})
}

// serviceSource identifies one node's copy of the services of one network.
type serviceSource struct {
	node    overlay.NodeID
	network overlay.NetworkID
}

// acceptsServices reports whether the node's version of the network's services may be adopted.
func (m *merger) acceptsServices(from overlay.NodeID, network overlay.NetworkID) bool {
	if !m.mustVerify(from, m.networkOrID(network)) {
		return true
	}

	source := serviceSource{node: from, network: network}
	if accepted, cached := m.acceptedServices[source]; cached {
		return accepted
	}

	accepted := m.laterCheckpoint().Protected[network].Services == shortDigest(m.servicesAt(source))
	if m.acceptedServices == nil {
		m.acceptedServices = map[serviceSource]bool{}
	}
	m.acceptedServices[source] = accepted
	return accepted
}

// servicesAt reconstructs a node's copy of the services of a network. Its report contains only those
// that are newer than this state, and its summary lists the IDs of the rest.
func (m *merger) servicesAt(source serviceSource) map[overlay.ServiceID]overlay.Service {
	report, _ := m.reportOf(source.node)
	services := map[overlay.ServiceID]overlay.Service{}

	if summary := report.summary(); summary != nil {
		for id, s := range m.Services {
			if s.Network == source.network && summary.Services[id] {
				services[id] = *s
			}
		}
	}

	for id, s := range report.Services {
		if s.Network == source.network {
			services[id] = s
		}
	}
	return services
}

// acceptsNetworkRemoval reports whether a network may be removed because the node no longer has it.
func (m *merger) acceptsNetworkRemoval(from overlay.NodeID, n overlay.Network) bool {
	if !m.trusted[from] && m.keepsPolicy(n) {
		return false
	}
	if !m.mustVerify(from, n) {
		return true
	}

	// A checkpoint that lists all protected networks proves the removal by omitting this one.
	checkpoint := m.laterCheckpoint()
	listsAll := checkpoint.Index > 0 && !checkpoint.ProtectedTruncated
	_, listed := checkpoint.Protected[n.ID]
	return listsAll && !listed
}

// acceptsServiceRemoval reports whether a service may be removed because the summary omits it.
func (m *merger) acceptsServiceRemoval(summary nodeSummary, s overlay.Service) bool {
	from := summary.node
	n := m.networkOrID(s.Network)
	if summary.Lacks(s.Network, s.Created) {
		return m.acceptsNetworkRemoval(from, n)
	}
	if !m.mustVerify(from, n) {
		return true
	}

	// The checkpoint proves the removal only if the copy that matches it omits the service too.
	report, _ := m.reportOf(from)
	_, inReport := report.Services[s.ID]
	return !inReport && m.acceptsServices(from, s.Network)
}

// listRefused lists the changes to protected networks that workers reported and the recovered state
// lacks.
func (m *merger) listRefused(t *tables) {
	for _, n := range m.refusedNetworks {
		if t.networks.rows[n.ID] == nil {
			m.noteReverted("the creation of network %s (only workers hold it, and it cannot be verified); run `heddle network create`",
				n.Name)
		}
	}

	for _, s := range m.refusedServices {
		if s.Updated <= m.base || t.networks.rows[s.Network] == nil {
			continue
		}
		if own := t.services.rows[s.ID]; own == nil {
			m.noteReverted("the creation of service %s/%s (only workers hold it, and it cannot be verified); run `heddle service create`",
				t.networkName(s.Network), s.Name)
		} else if own.Updated < s.Updated {
			m.noteReverted("service %s: %s (cannot be verified); set it again with `heddle service update`",
				t.qualifiedName(s.ID), changedFields(own.ServiceSpec, s.ServiceSpec))
		}
	}

	for _, s := range sortedValues(t.services.rows) {
		showsItRemoved := func(summary nodeSummary) bool { return showsRemoval(&summary.Told, *s) }
		if slices.ContainsFunc(m.summaries, showsItRemoved) {
			m.noteReverted("the removal of service %s (cannot be verified); check `heddle service ls`",
				t.qualifiedName(s.ID))
		}
	}
}
