package state

import (
	"cmp"
	"maps"

	"github.com/heddle-net/heddle/overlay"
)

// adoptSettings applies the verified changes that only a manager can make. A node that returns late
// changes none of them, because an operator may have changed them again since the recovery.
func (m *merger) adoptSettings() {
	if m.legacy || m.isLate() {
		return
	}

	m.adoptSecrets()
	verified := m.settings
	if verified == nil {
		return
	}

	if !m.edited[rowKey{kind: paramsRow}] && !sameJSON(m.Params, verified.Params) {
		m.Params = verified.Params
		m.noteUpdated("cluster settings")
	}
	if !m.edited[rowKey{kind: floatingRow}] && len(floatingChanges(m.Floating, verified.Floating)) > 0 {
		m.Floating = verified.Floating
		m.noteUpdated("floating IPs")
	}
	if !m.edited[rowKey{kind: egressIPsRow}] && len(egressIPChanges(m.EgressIPs, verified.EgressIPs)) > 0 {
		m.EgressIPs = verified.EgressIPs
		m.noteUpdated("egress IPs")
	}
	m.updateNodes(verified.Nodes)
}

// adoptSecrets handles tokens and keys. Nodes do not hold their secrets, so a revocation can be
// adopted, but a new token or key can only be reported.
func (m *merger) adoptSecrets() {
	checkpoint := m.checkpoint
	unchangedSinceBase := checkpoint != nil && checkpoint.Index <= m.base
	if len(m.ahead) == 0 || unchangedSinceBase {
		return
	}

	if checkpoint == nil || checkpoint.Tokens == nil || m.edited[rowKey{kind: tokenRow}] {
		m.noteReverted("any later change to join tokens (cannot be verified); check `heddle token ls`")
	} else {
		m.adoptTokens(checkpoint.Tokens)
	}
	if checkpoint == nil {
		return
	}

	if checkpoint.UnlockKey != unlockKeyID(m.UnlockKey) {
		m.noteReverted("the change of autolock or the unlock key; check `heddle unlock-key`, or run `heddle update --autolock`")
	}
	if checkpoint.Keys != m.Made {
		m.noteReverted("the rotation of the cluster's keys; run `heddle key rotate`")
	}
}

// adoptTokens updates the use counts, revokes the tokens that are no longer usable, and lists the
// usable ones that this state lacks.
func (m *merger) adoptTokens(usable map[string]overlay.TokenUse) {
	m.Tokens = maps.Clone(m.Tokens)
	for _, token := range sortedValues(m.Tokens) {
		wasUsable := token.Live(token.Created)
		use, isUsable := usable[token.ID]
		token.Used = max(token.Used, use.Used)
		if wasUsable && !isUsable {
			token.Revoked = true
			m.Gone = append(m.Gone, "join token "+token.ID)
		}
		m.Tokens[token.ID] = token
	}

	for _, id := range sortedKeys(usable) {
		_, exists := m.Tokens[id]
		expires := usable[id].Expires
		if !exists && (expires == 0 || expires > m.now) {
			m.noteReverted("the creation of join token %s (only managers stored it); run `heddle token create`", id)
		}
	}
}

// listUnverified reports the settings in which the newest report differs from the recovered state.
func (m *merger) listUnverified(t *tables) {
	if len(m.ahead) == 0 {
		return
	}
	newest := m.ahead[0]

	for _, n := range sortedValues(t.nodes.rows) {
		reported, ok := newest.Nodes[n.ID]
		if !ok {
			continue
		}
		if diff := changedFields(n.Settings(), reported.Settings()); diff != "" {
			m.noteReverted("node %s: %s; set it again with `heddle node update`", n.Name, diff)
		}
	}

	if newest.Settings == nil {
		m.noteReverted("any later change to cluster settings and floating IPs (node %s runs a version that does not report them); check `heddle address ls` and repeat any `heddle update`",
			cmp.Or(t.nodes.rows[newest.node].Name, newest.node.Short()))
		return
	}

	if diff := changedFields(t.Params, newest.Settings.Params); diff != "" {
		m.noteReverted("cluster settings: %s; set them again with `heddle update`", diff)
	}
	for _, change := range floatingChanges(t.Floating, newest.Settings.Floating) {
		m.noteReverted("%s; repeat it with `heddle address`", change)
	}
	for _, change := range egressIPChanges(t.EgressIPs, newest.Settings.EgressIPs) {
		m.noteReverted("%s; repeat it with `heddle egress`", change)
	}
}

// floatingChanges describes how next differs from old.
func floatingChanges(old, next []overlay.FloatingAddress) (changes []string) {
	for _, f := range next {
		if i, ok := findFloating(old, f.Address); !ok || !sameJSON(old[i], f) {
			changes = append(changes, "the creation of floating IP "+f.Address.String())
		}
	}
	for _, f := range old {
		if _, ok := findFloating(next, f.Address); !ok {
			changes = append(changes, "the removal of floating IP "+f.Address.String())
		}
	}
	return changes
}
