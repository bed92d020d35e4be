package state

import (
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// dropRemovedNetworks deletes the networks that the newest summary shows to have been removed.
func (m *merger) dropRemovedNetworks() {
	for _, row := range sortedValues(m.Networks) {
		n := row.Network
		if !m.newestSummary.Lacks(n.ID, n.Created) {
			continue
		}
		if !m.acceptsNetworkRemoval(m.newestSummary.node, n) {
			m.noteReverted("the removal of network %s (cannot be verified); run `heddle network rm %[1]s`", n.Name)
			continue
		}
		delete(m.Networks, n.ID)
		m.Gone = append(m.Gone, "network "+n.Name)
	}
}

// updateNetworks applies later changes to the networks that this state has.
func (m *merger) updateNetworks() {
	if m.legacy {
		return
	}

	merged := map[overlay.NetworkID]overlay.NetworkSpec{}
	for _, row := range sortedValues(m.Networks) {
		n := row.Network
		if m.removedInOtherHistory(n) {
			m.noteReverted("the removal of network %s; run `heddle network rm %[1]s`", n.Name)
		}
		merged[n.ID] = m.mergedSpec(n)
	}
	m.undoClashingRenames(merged)

	m.updatedNetworks = map[overlay.NetworkID]bool{}
	for _, row := range sortedValues(m.Networks) {
		id := row.Network.ID
		if !sameJSON(row.Network.NetworkSpec, merged[id]) {
			row.Network.NetworkSpec = merged[id]
			m.Networks[id] = row
			m.updatedNetworks[id] = true
			m.noteUpdated("network " + row.Network.Name)
		}
		m.listRevertedSpec(row.Network)
	}
}

// removedInOtherHistory reports whether the network predates a fork and the other side has removed it.
func (m *merger) removedInOtherHistory(n overlay.Network) bool {
	if !m.forked || len(m.ahead) == 0 || n.Created > m.base {
		return false
	}
	return m.ahead[0].summary().Lacks(n.ID, n.Created)
}

// newestReportWith returns the newest report that contains the network.
func (m *merger) newestReportWith(id overlay.NetworkID) (nodeReport, bool) {
	for _, report := range m.ahead {
		if report.Networks[id].ID == id {
			return report, true
		}
	}
	return nodeReport{}, false
}

// mergedSpec returns the network's spec with the reported changes that may be adopted.
func (m *merger) mergedSpec(n overlay.Network) overlay.NetworkSpec {
	// A network does not record its last change, so a late node's version may be the older one.
	if m.isLate() || m.edited[rowKey{kind: networkRow, network: n.ID}] {
		return n.NetworkSpec
	}
	report, ok := m.newestReportWith(n.ID)
	if !ok || !m.acceptsSpec(report.node, n, report.Networks[n.ID].NetworkSpec) {
		return n.NetworkSpec
	}

	next, err := ipam.Update(n.NetworkSpec, m.networkUpdate(n, report))
	if err != nil {
		return n.NetworkSpec
	}
	return next
}

// listRevertedSpec reports the settings in which a merged network differs from its newest report.
func (m *merger) listRevertedSpec(n overlay.Network) {
	report, ok := m.newestReportWith(n.ID)
	if !ok {
		return
	}
	reported := report.Networks[n.ID].NetworkSpec
	if diff := changedFields(withoutAux(n.NetworkSpec), withoutAux(reported)); diff != "" {
		m.noteReverted("network %s: %s; set it again with `heddle network update`", n.Name, diff)
	}
}

// networkUpdate returns the update that leads from old to the reported version. Going through an
// update limits the node to what `network update` can do.
func (m *merger) networkUpdate(old overlay.Network, report nodeReport) overlay.NetworkUpdate {
	next := report.Networks[old.ID]
	update := overlay.NetworkUpdate{
		Name:      next.Name,
		Labels:    next.Labels,
		Parents:   next.Parents,
		Multicast: overlay.MulticastChange(old.NetworkSpec, next.NetworkSpec),
		Allow:     next.Allow.Without(old.Allow),
		Disallow:  old.Allow.Without(next.Allow),
	}

	for _, label := range sortedKeys(old.Labels) {
		if _, kept := next.Labels[label]; !kept {
			update.DropLabels = append(update.DropLabels, label)
		}
	}
	if len(next.Subnets) > len(old.Subnets) {
		update.Subnets = next.Subnets[len(old.Subnets):]
	}

	// A worker may withdraw an allowance, but only a manager may grant one.
	if !m.trusted[report.node] {
		var verified overlay.Allowance
		if m.settings != nil {
			verified = m.settings.Allow[old.ID]
		}
		update.Allow = update.Allow.Within(verified)
	}
	return update
}

// undoClashingRenames restores old names until all names are unique. Names may have been swapped,
// so renames cannot be checked one at a time.
func (m *merger) undoClashingRenames(specs map[overlay.NetworkID]overlay.NetworkSpec) {
	for {
		uses := map[string]int{}
		for _, spec := range specs {
			uses[spec.Name]++
		}

		undone := false
		for id, spec := range specs {
			oldName := m.Networks[id].Network.Name
			if uses[spec.Name] > 1 && spec.Name != oldName {
				spec.Name = oldName
				specs[id] = spec
				undone = true
			}
		}
		if !undone {
			return
		}
	}
}

// withoutAux returns the spec without reserved addresses, which change only with Allow.
func withoutAux(spec overlay.NetworkSpec) overlay.NetworkSpec {
	spec.Subnets = slices.Clone(spec.Subnets)
	for i := range spec.Subnets {
		spec.Subnets[i].Aux = nil
	}
	return spec
}

// adoptNetwork adopts a network created after the snapshot.
func (m *merger) adoptNetwork(n overlay.Network) {
	_, exists := m.Networks[n.ID]
	wasRemoved := m.journaled[rowKey{kind: networkRow, network: n.ID}] || m.newestSummary.Lacks(n.ID, n.Created)
	if exists || wasRemoved || n.Scope() == overlay.ScopeNode {
		return
	}

	n.Name = m.resolveNameClash(n)
	n.VNI = m.resolveVNIClash(n)
	if err := n.Validate(); err != nil {
		m.noteLost("network %s: %v", n.Name, err)
		return
	}

	m.Networks[n.ID] = snapshotNetwork{Network: n}
	m.Learned.Networks++
}

// resolveNameClash returns the name for a new network, which gets a suffix if it is taken.
func (m *merger) resolveNameClash(n overlay.Network) string {
	for _, other := range m.Networks {
		if other.Network.Name == n.Name {
			name := fmt.Sprintf("%s-%.6s", n.Name, n.ID)
			m.noteLost("the name of network %s: it is in use, so the network was renamed to %s", n.Name, name)
			return name
		}
	}
	return n.Name
}

// resolveVNIClash returns the VNI for a new network. If it is taken, the existing network gets a new
// VNI unless it has participants, in which case the new network does.
func (m *merger) resolveVNIClash(n overlay.Network) uint32 {
	taken := map[uint32]bool{n.VNI: true}
	var existing snapshotNetwork
	for _, other := range m.Networks {
		taken[other.Network.VNI] = true
		if other.Network.VNI == n.VNI {
			existing = other
		}
	}
	if existing.Network.ID == "" {
		return n.VNI
	}

	if len(existing.Leases) > 0 {
		return m.freeVNI(taken)
	}
	existing.Network.VNI = m.freeVNI(taken)
	m.Networks[existing.Network.ID] = existing
	return n.VNI
}

func (m *merger) freeVNI(taken map[uint32]bool) uint32 {
	for taken[m.NextVNI] || m.NextVNI < overlay.MinVNI {
		m.NextVNI = (m.NextVNI + 1) % (overlay.MaxVNI + 1)
	}
	return m.NextVNI
}
