package state

import (
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// updateNetworks applies later changes to the networks that this state has.
func (m *merger) updateNetworks() {
	if !m.enabled {
		return
	}
	m.reshaped = map[overlay.NetworkID]bool{}
	specs, claimed := map[overlay.NetworkID]overlay.NetworkSpec{}, map[overlay.NetworkID]overlay.NetworkSpec{}
	for _, n := range sortedValues(m.Networks) {
		id, old := n.Network.ID, n.Network.NetworkSpec
		specs[id] = old
		if m.forked && len(m.witnesses) > 0 && n.Network.Created <= m.base &&
			m.witnesses[0].Told.Lacks(id, n.Network.Created) {
			m.noteReverted("the removal of network %s; run `heddle network rm %[1]s`", old.Name)
		}
		i := slices.IndexFunc(m.witnesses, func(w witness) bool { return w.Networks[id].ID == id })
		if i < 0 {
			continue
		}
		w := m.witnesses[i]
		claimed[id] = w.Networks[id].NetworkSpec
		// A network does not record its last change, so a late node's version may be the older one.
		if m.late != "" || m.edited[key{table: tNetwork, network: id}] {
			continue
		}
		if !m.acceptsSpec(w.node, n.Network, claimed[id]) {
			continue
		}
		if next, err := ipam.Update(old, m.networkUpdate(n.Network, w)); err == nil {
			specs[id] = next
		}
	}
	m.undoClashingRenames(specs)
	for _, n := range sortedValues(m.Networks) {
		id := n.Network.ID
		if !sameJSON(n.Network.NetworkSpec, specs[id]) {
			n.Network.NetworkSpec = specs[id]
			m.Networks[id], m.reshaped[id] = n, true
			m.noteUpdated("network " + n.Network.Name)
		}
		if want, held := claimed[id]; held {
			if diff := changedFields(withoutAux(specs[id]), withoutAux(want)); diff != "" {
				m.noteReverted("network %s: %s; set it again with `heddle network update`", n.Network.Name, diff)
			}
		}
	}
}

// networkUpdate returns the update that leads from old to the node's version. Going through an
// update limits the node to what `network update` can do.
func (m *merger) networkUpdate(old overlay.Network, w witness) overlay.NetworkUpdate {
	next := w.Networks[old.ID]
	u := overlay.NetworkUpdate{Name: next.Name, Labels: next.Labels, Parents: next.Parents}
	for _, label := range slices.Sorted(maps.Keys(old.Labels)) {
		if _, kept := next.Labels[label]; !kept {
			u.DropLabels = append(u.DropLabels, label)
		}
	}
	if len(next.Subnets) > len(old.Subnets) {
		u.Subnets = next.Subnets[len(old.Subnets):]
	}
	u.Multicast = overlay.MulticastChange(old.NetworkSpec, next.NetworkSpec)
	// A worker may withdraw an allowance, but only a manager may grant one.
	u.Disallow, u.Allow = old.Allow.Without(next.Allow), next.Allow.Without(old.Allow)
	if !m.trusted[w.node] {
		var verified overlay.Allowance
		if m.settings != nil {
			verified = m.settings.Allow[old.ID]
		}
		u.Allow = u.Allow.Within(verified)
	}
	return u
}

// undoClashingRenames restores old names until all names are unique. Names may have been swapped,
// so renames cannot be checked one at a time.
func (m *merger) undoClashingRenames(specs map[overlay.NetworkID]overlay.NetworkSpec) {
	for clash := true; clash; {
		clash = false
		uses := map[string]int{}
		for _, s := range specs {
			uses[s.Name]++
		}
		for id, s := range specs {
			if old := m.Networks[id].Network.Name; uses[s.Name] > 1 && s.Name != old {
				s.Name, clash = old, true
				specs[id] = s
			}
		}
	}
}

// withoutAux returns the spec without reserved addresses, which change only with Allow.
func withoutAux(s overlay.NetworkSpec) overlay.NetworkSpec {
	s.Subnets = slices.Clone(s.Subnets)
	for i := range s.Subnets {
		s.Subnets[i].Aux = nil
	}
	return s
}
