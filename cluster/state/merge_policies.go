package state

import "github.com/heddle-net/heddle/overlay"

// Only managers may change a policy, so a recovery accepts a worker's copy only if a signed
// checkpoint has its digest. Every later version that it does not adopt is reported.

// updatePolicies applies later policy changes to the networks that this state has.
func (m *merger) updatePolicies() {
	if m.legacy {
		return
	}

	for _, row := range sortedValues(m.Networks) {
		own := row.Network
		if next, found := m.verifiedPolicy(own.ID); found && m.acceptsPolicy(own, next) {
			row.Network.Policy, row.Network.PolicyVersion = next.Policy, next.PolicyVersion
			m.Networks[own.ID] = row
			m.notePolicyChange(own, next)
		}
		m.listRevertedPolicy(row.Network)
	}
}

// verifiedPolicy returns the newest version of a network whose policy can be verified.
func (m *merger) verifiedPolicy(id overlay.NetworkID) (newest overlay.Network, found bool) {
	for _, report := range m.ahead {
		n := report.Networks[id]
		isSigned := m.settings != nil && m.settings.Policies[id] == n.PolicyVersion
		if !isSigned && !m.trusted[report.node] {
			continue
		}

		isNewer := n.PolicyVersion.Index > newest.PolicyVersion.Index
		if isNewer && n.Policy.Digest() == n.PolicyVersion.Digest {
			newest, found = n, true
		}
	}
	return newest, found
}

// acceptsPolicy reports whether the verified policy of next may replace that of own.
func (m *merger) acceptsPolicy(own, next overlay.Network) bool {
	if !m.isLaterPolicy(next.PolicyVersion, own.PolicyVersion) || own.CheckPolicy(next.Policy) != nil {
		return false
	}

	changedInBothHistories := m.forked && own.PolicyVersion.Index > m.base && own.Policy != nil
	// No operator is watching when a late node returns, so the network stays closed.
	opensUnattended := next.Policy == nil && m.isLate()
	return !changedInBothHistories && !opensUnattended
}

// isLaterPolicy reports whether a reported policy version may be newer than this state's.
func (m *merger) isLaterPolicy(reported, own overlay.PolicyVersion) bool {
	if m.isLate() {
		return m.lacksEntry(reported.Index) && reported.Index > own.Index
	}
	return reported.Index > m.base
}

// notePolicyChange tells the operator about an adopted policy, if it differs from the old one.
func (m *merger) notePolicyChange(old, next overlay.Network) {
	if next.PolicyVersion.Digest == old.PolicyVersion.Digest {
		return
	}
	if next.Policy == nil {
		m.Gone = append(m.Gone, "policy of network "+old.Name)
	} else {
		m.noteUpdated("policy of network " + old.Name)
	}
}

// listRevertedPolicy lists a later policy that the network lacks as reverted.
func (m *merger) listRevertedPolicy(n overlay.Network) {
	if m.lacksPolicy(n) {
		m.noteReverted("a later change to the policy of network %s; check `heddle policy show %[1]s`, and repeat the change",
			n.Name)
	}
}

// lacksPolicy reports whether a node knows of a later policy that differs from the network's.
func (m *merger) lacksPolicy(n overlay.Network) bool {
	own := n.PolicyVersion
	differs := func(reported overlay.PolicyVersion) bool {
		superseded := reported.Index < own.Index && !m.forked
		return reported.Digest != own.Digest && !superseded && m.isLaterPolicy(reported, own)
	}

	for _, report := range m.ahead {
		if differs(report.Networks[n.ID].PolicyVersion) {
			return true
		}
		if report.Settings != nil && differs(report.Settings.Policies[n.ID]) {
			return true
		}
	}
	return false
}

// keepsPolicy reports whether the network still has a policy according to the newest verified
// settings, or else to this state. Only a manager may remove such a network.
func (m *merger) keepsPolicy(n overlay.Network) bool {
	if m.settings == nil {
		return n.Policy != nil
	}
	return m.settings.Policies[n.ID].Digest != ""
}

// withVerifiedPolicy returns a network that this state lacks, with the policy that it must have. If
// a policy is known to exist but no node has a valid copy, the network denies all traffic.
func (m *merger) withVerifiedPolicy(n overlay.Network) overlay.Network {
	if _, exists := m.Networks[n.ID]; exists || m.legacy {
		return n
	}

	var signed overlay.PolicyVersion
	if m.settings != nil {
		signed = m.settings.Policies[n.ID]
	}
	mustHavePolicy := signed.Digest != ""

	verified, found := m.verifiedPolicy(n.ID)
	isCurrent := found && verified.PolicyVersion.Index >= signed.Index
	if isCurrent && n.CheckPolicy(verified.Policy) == nil {
		n.Policy, n.PolicyVersion = verified.Policy, verified.PolicyVersion
		m.listRevertedPolicy(n)
		return n
	}

	if n.Policy == nil && !mustHavePolicy {
		n.PolicyVersion = signed
		m.listRevertedPolicy(n)
		return n
	}

	if mustHavePolicy || n.CheckPolicy(n.Policy) != nil {
		m.noteLost("the policy of network %s: no node has a valid copy, so the network denies all traffic; run `heddle policy apply`",
			n.Name)
		return n.WithPolicy(&overlay.NetworkPolicy{Mode: overlay.PolicyEnforce}, m.Applied)
	}

	m.noteUpdated("policy of network " + n.Name + " (as a worker reports it; check `heddle policy show`)")
	return n.WithPolicy(n.Policy, m.Applied)
}
