package state

import (
	"cmp"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// adoptSettings applies the verified changes that only a manager can make. A node that returns late
// changes none of them, because an operator may have changed them again since the recovery.
func (l *merger) adoptSettings() {
	if !l.enabled || l.late != "" {
		return
	}
	l.adoptSecrets()
	s := l.settings
	if s == nil {
		return
	}
	if !l.edited[key{table: tParams}] && !sameJSON(l.Params, s.Params) {
		l.Params = s.Params
		l.update("cluster settings")
	}
	if !l.edited[key{table: tFloating}] && len(floatingChanges(l.Floating, s.Floating)) > 0 {
		l.Floating = s.Floating
		l.update("floating IPs")
	}
	for _, n := range sorted(l.Nodes) {
		if l.edited[key{table: tNode, node: n.ID}] || l.removedSince(n.ID) {
			continue
		}
		if next := l.withSettings(n, s.Nodes[n.ID]); !sameJSON(n, next) {
			next.Index = l.Applied
			l.Nodes[n.ID] = next
			l.update("node " + n.Name)
		}
	}
}

// removedSince reports whether a node holds a valid removal of the given node.
func (l *merger) removedSince(id overlay.NodeID) bool {
	trust := overlay.Trust{Place: l.Place, Ring: l.Ring}
	return slices.ContainsFunc(l.witnesses, func(w witness) bool {
		r, err := trust.CheckRemoval(w.Removals[id])
		return err == nil && r.Node == id
	})
}

// withSettings returns the node with the settings applied. A recovery removes unreachable managers
// from the cluster, so roles change only if an operator has asked for the recovery.
func (l *merger) withSettings(n overlay.Node, s overlay.NodeSettings) overlay.Node {
	n.Availability, n.Labels = cmp.Or(s.Availability, overlay.Active), s.Labels
	switch {
	case l.unattended:
	case s.Manager:
		n.Role = overlay.Manager
	default:
		n.Role = overlay.Worker
	}
	return n
}

// verifiedNode returns a node that joined later, with only those settings that can be verified.
// Labels decide which nodes may hold a floating IP, so a worker must not be able to invent them.
func (l *merger) verifiedNode(n overlay.Node, from overlay.NodeID) overlay.Node {
	if !l.enabled {
		return n
	}
	var s overlay.NodeSettings
	if l.settings != nil {
		s = l.settings.Nodes[n.ID]
	} else if l.trusted[from] {
		s = n.Settings()
	}
	n.Role = overlay.Worker
	return l.withSettings(n, s)
}

// adoptSecrets handles tokens and keys. Nodes do not hold their secrets, so a revocation can be
// adopted, but a new token or key can only be reported.
func (l *merger) adoptSecrets() {
	if len(l.witnesses) == 0 {
		return
	}
	c := l.checkpoint
	if c != nil && c.Index <= l.base {
		return
	}
	if c == nil || c.Tokens == nil || l.edited[key{table: tToken}] {
		l.revert("any later change to join tokens (cannot be verified); check `heddle token ls`")
	} else {
		l.adoptTokens(c.Tokens)
	}
	if c == nil {
		return
	}
	if c.UnlockKey != unlockKeyID(l.UnlockKey) {
		l.revert("the change of autolock or the unlock key; check `heddle unlock-key`, or run `heddle update --autolock`")
	}
	if c.Keys != l.Made {
		l.revert("the rotation of the cluster's keys; run `heddle key rotate`")
	}
}

func (l *merger) adoptTokens(usable map[string]overlay.TokenUse) {
	l.Tokens = maps.Clone(l.Tokens)
	for _, old := range sorted(l.Tokens) {
		use, listed := usable[old.ID]
		tok := old
		tok.Used = max(tok.Used, use.Used)
		if !listed && old.Live(old.Created) {
			tok.Revoked = true
			l.Gone = append(l.Gone, "join token "+tok.ID)
		}
		l.Tokens[tok.ID] = tok
	}
	for _, id := range slices.Sorted(maps.Keys(usable)) {
		_, known := l.Tokens[id]
		if expires := usable[id].Expires; !known && (expires == 0 || expires > l.now) {
			l.revert("the creation of join token %s (only managers stored it); run `heddle token create`", id)
		}
	}
}

// listUnverified reports the settings in which the newest node differs from the recovered state.
func (l *merger) listUnverified(t *tables) {
	if len(l.witnesses) == 0 {
		return
	}
	w := l.witnesses[0]
	for _, n := range sorted(t.nodes.m) {
		row, held := w.Nodes[n.ID]
		if !held {
			continue
		}
		if diff := changedFields(n.Settings(), row.Settings()); diff != "" {
			l.revert("node %s: %s; set it again with `heddle node update`", n.Name, diff)
		}
	}
	if w.Settings == nil {
		l.revert("any later change to cluster settings and floating IPs (node %s runs a version that does not report them); check `heddle address ls` and repeat any `heddle update`",
			cmp.Or(t.nodes.m[w.node].Name, w.node.Short()))
		return
	}
	if diff := changedFields(t.Params, w.Settings.Params); diff != "" {
		l.revert("cluster settings: %s; set them again with `heddle update`", diff)
	}
	for _, change := range floatingChanges(t.Floating, w.Settings.Floating) {
		l.revert("%s; repeat it with `heddle address`", change)
	}
}

// floatingChanges describes how next differs from old.
func floatingChanges(old, next []overlay.FloatingAddress) (out []string) {
	for _, f := range next {
		if i, there := findFloating(old, f.Address); !there || !sameJSON(old[i], f) {
			out = append(out, "the creation of floating IP "+f.Address.String())
		}
	}
	for _, f := range old {
		if _, there := findFloating(next, f.Address); !there {
			out = append(out, "the removal of floating IP "+f.Address.String())
		}
	}
	return out
}
