package state

import "github.com/heddle-net/heddle/overlay"

// Only managers may change a policy, so a recovery accepts a worker's copy only if a signed
// checkpoint has its digest. Every later version that it does not adopt is reported.

// verifiedPolicy returns the newest version of a network whose policy can be verified.
func (m *merger) verifiedPolicy(id overlay.NetworkID) (best overlay.Network, found bool) {
	for _, w := range m.witnesses {
		n := w.Networks[id]
		signed := m.settings != nil && m.settings.Policies[id] == n.PolicyVersion
		if (signed || m.trusted[w.node]) && n.PolicyVersion.Index > best.PolicyVersion.Index &&
			n.Policy.Digest() == n.PolicyVersion.Digest {
			best, found = n, true
		}
	}
	return best, found
}

// isLaterPolicy reports whether a node's policy version may be newer than this state's.
func (m *merger) isLaterPolicy(v, own overlay.PolicyVersion) bool {
	if m.late != "" {
		return m.lacks(v.Index) && v.Index > own.Index
	}
	return v.Index > m.base
}

// updatePolicies applies later policy changes to the networks that this state has.
func (m *merger) updatePolicies() {
	if !m.enabled {
		return
	}
	for _, row := range sortedValues(m.Networks) {
		own := row.Network
		next, found := m.verifiedPolicy(own.ID)
		switch {
		case !found || !m.isLaterPolicy(next.PolicyVersion, own.PolicyVersion):
		case own.CheckPolicy(next.Policy) != nil:
		case m.forked && own.PolicyVersion.Index > m.base && own.Policy != nil: // both histories changed it
		case next.Policy == nil && m.late != "": // no operator is watching, so the network stays closed
		default:
			row.Network.Policy, row.Network.PolicyVersion = next.Policy, next.PolicyVersion
			m.Networks[own.ID] = row
		}
		switch {
		case row.Network.PolicyVersion.Digest == own.PolicyVersion.Digest:
		case row.Network.Policy == nil:
			m.Gone = append(m.Gone, "policy of network "+own.Name)
		default:
			m.noteUpdated("policy of network " + own.Name)
		}
		m.reportLaterPolicy(row.Network)
	}
}

// reportLaterPolicy lists a later policy that the network lacks as reverted.
func (m *merger) reportLaterPolicy(n overlay.Network) {
	if m.lacksPolicy(n) {
		m.noteReverted("a later change to the policy of network %s; check `heddle policy show %[1]s`, and repeat the change", n.Name)
	}
}

// lacksPolicy reports whether a node knows of a later policy that differs from the network's.
func (m *merger) lacksPolicy(n overlay.Network) bool {
	own := n.PolicyVersion
	differs := func(v overlay.PolicyVersion) bool {
		superseded := v.Index < own.Index && !m.forked
		return v.Digest != own.Digest && !superseded && m.isLaterPolicy(v, own)
	}
	for _, w := range m.witnesses {
		if differs(w.Networks[n.ID].PolicyVersion) || w.Settings != nil && differs(w.Settings.Policies[n.ID]) {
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
	if _, known := m.Networks[n.ID]; known || !m.enabled {
		return n
	}
	var signed overlay.PolicyVersion
	if m.settings != nil {
		signed = m.settings.Policies[n.ID]
	}
	verified, found := m.verifiedPolicy(n.ID)
	switch {
	case found && verified.PolicyVersion.Index >= signed.Index && n.CheckPolicy(verified.Policy) == nil:
		n.Policy, n.PolicyVersion = verified.Policy, verified.PolicyVersion
		m.reportLaterPolicy(n)
		return n
	case n.Policy == nil && signed.Digest == "":
		n.PolicyVersion = signed
		m.reportLaterPolicy(n)
		return n
	case signed.Digest != "" || n.CheckPolicy(n.Policy) != nil:
		m.noteLost("the policy of network %s: no node has a valid copy, so the network denies all traffic; run `heddle policy apply`", n.Name)
		return n.WithPolicy(&overlay.NetworkPolicy{Mode: overlay.PolicyEnforce}, m.Applied)
	}
	m.noteUpdated("policy of network " + n.Name + " (as a worker reports it; check `heddle policy show`)")
	return n.WithPolicy(n.Policy, m.Applied)
}
