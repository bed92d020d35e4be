package state

import (
	"cmp"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// adoptSettings applies the verified changes that only a manager can make. A node that returns late
// changes none of them, because an operator may have changed them again since the recovery.
func (m *merger) adoptSettings() {
	if !m.enabled || m.late != "" {
		return
	}
	m.adoptSecrets()
	s := m.settings
	if s == nil {
		return
	}
	if !m.edited[key{table: tParams}] && !sameJSON(m.Params, s.Params) {
		m.Params = s.Params
		m.noteUpdated("cluster settings")
	}
	if !m.edited[key{table: tFloating}] && len(floatingChanges(m.Floating, s.Floating)) > 0 {
		m.Floating = s.Floating
		m.noteUpdated("floating IPs")
	}
	if !m.edited[key{table: tEgressIPs}] && len(egressIPChanges(m.EgressIPs, s.EgressIPs)) > 0 {
		m.EgressIPs = s.EgressIPs
		m.noteUpdated("egress IPs")
	}
	for _, n := range sortedValues(m.Nodes) {
		if m.edited[key{table: tNode, node: n.ID}] || m.removedSince(n.ID) {
			continue
		}
		if next := m.withSettings(n, s.Nodes[n.ID]); !sameJSON(n, next) {
			next.Index = m.Applied
			m.Nodes[n.ID] = next
			m.noteUpdated("node " + n.Name)
		}
	}
}

// removedSince reports whether a node holds a valid removal of the given node.
func (m *merger) removedSince(id overlay.NodeID) bool {
	trust := overlay.Trust{Place: m.Place, Ring: m.Ring}
	return slices.ContainsFunc(m.witnesses, func(w witness) bool {
		r, err := trust.CheckRemoval(w.Removals[id])
		return err == nil && r.Node == id
	})
}

// withSettings returns the node with the settings applied. A recovery removes unreachable managers
// from the cluster, so roles change only if an operator has asked for the recovery.
func (m *merger) withSettings(n overlay.Node, s overlay.NodeSettings) overlay.Node {
	n.Availability, n.Labels = cmp.Or(s.Availability, overlay.Active), s.Labels
	switch {
	case m.unattended:
	case s.Manager:
		n.Role = overlay.Manager
	default:
		n.Role = overlay.Worker
	}
	return n
}

// verifiedNode returns a node that joined later, with only those settings that can be verified.
// Labels decide which nodes may hold a floating IP, so a worker must not be able to invent them.
func (m *merger) verifiedNode(n overlay.Node, from overlay.NodeID) overlay.Node {
	if !m.enabled {
		return n
	}
	var s overlay.NodeSettings
	if m.settings != nil {
		s = m.settings.Nodes[n.ID]
	} else if m.trusted[from] {
		s = n.Settings()
	}
	n.Role = overlay.Worker
	return m.withSettings(n, s)
}

// adoptSecrets handles tokens and keys. Nodes do not hold their secrets, so a revocation can be
// adopted, but a new token or key can only be reported.
func (m *merger) adoptSecrets() {
	if len(m.witnesses) == 0 {
		return
	}
	c := m.checkpoint
	if c != nil && c.Index <= m.base {
		return
	}
	if c == nil || c.Tokens == nil || m.edited[key{table: tToken}] {
		m.noteReverted("any later change to join tokens (cannot be verified); check `heddle token ls`")
	} else {
		m.adoptTokens(c.Tokens)
	}
	if c == nil {
		return
	}
	if c.UnlockKey != unlockKeyID(m.UnlockKey) {
		m.noteReverted("the change of autolock or the unlock key; check `heddle unlock-key`, or run `heddle update --autolock`")
	}
	if c.Keys != m.Made {
		m.noteReverted("the rotation of the cluster's keys; run `heddle key rotate`")
	}
}

func (m *merger) adoptTokens(usable map[string]overlay.TokenUse) {
	m.Tokens = maps.Clone(m.Tokens)
	for _, old := range sortedValues(m.Tokens) {
		use, listed := usable[old.ID]
		tok := old
		tok.Used = max(tok.Used, use.Used)
		if !listed && old.Live(old.Created) {
			tok.Revoked = true
			m.Gone = append(m.Gone, "join token "+tok.ID)
		}
		m.Tokens[tok.ID] = tok
	}
	for _, id := range slices.Sorted(maps.Keys(usable)) {
		_, known := m.Tokens[id]
		if expires := usable[id].Expires; !known && (expires == 0 || expires > m.now) {
			m.noteReverted("the creation of join token %s (only managers stored it); run `heddle token create`", id)
		}
	}
}

// listUnverified reports the settings in which the newest node differs from the recovered state.
func (m *merger) listUnverified(t *tables) {
	if len(m.witnesses) == 0 {
		return
	}
	w := m.witnesses[0]
	for _, n := range sortedValues(t.nodes.m) {
		row, held := w.Nodes[n.ID]
		if !held {
			continue
		}
		if diff := changedFields(n.Settings(), row.Settings()); diff != "" {
			m.noteReverted("node %s: %s; set it again with `heddle node update`", n.Name, diff)
		}
	}
	if w.Settings == nil {
		m.noteReverted("any later change to cluster settings and floating IPs (node %s runs a version that does not report them); check `heddle address ls` and repeat any `heddle update`",
			cmp.Or(t.nodes.m[w.node].Name, w.node.Short()))
		return
	}
	if diff := changedFields(t.Params, w.Settings.Params); diff != "" {
		m.noteReverted("cluster settings: %s; set them again with `heddle update`", diff)
	}
	for _, change := range floatingChanges(t.Floating, w.Settings.Floating) {
		m.noteReverted("%s; repeat it with `heddle address`", change)
	}
	for _, change := range egressIPChanges(t.EgressIPs, w.Settings.EgressIPs) {
		m.noteReverted("%s; repeat it with `heddle egress`", change)
	}
}

// floatingChanges describes how next differs from old.
func floatingChanges(old, next []overlay.FloatingAddress) (out []string) {
	for _, f := range next {
		if i, ok := findFloating(old, f.Address); !ok || !sameJSON(old[i], f) {
			out = append(out, "the creation of floating IP "+f.Address.String())
		}
	}
	for _, f := range old {
		if _, ok := findFloating(next, f.Address); !ok {
			out = append(out, "the removal of floating IP "+f.Address.String())
		}
	}
	return out
}
