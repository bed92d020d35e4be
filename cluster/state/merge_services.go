package state

import (
	"cmp"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// heldService is a version of a service and the node that holds it.
type heldService struct {
	overlay.Service
	from overlay.NodeID
}

// newestServices returns the versions that nodes hold, most recently updated first.
func (m *merger) newestServices() []heldService {
	if !m.enabled {
		return m.services
	}
	return slices.SortedStableFunc(slices.Values(m.services), func(a, b heldService) int {
		return cmp.Compare(b.Updated, a.Updated)
	})
}

// updateServices applies later changes to the services that this state has.
func (m *merger) updateServices(t *tables) {
	if !m.enabled {
		return
	}
	newer := m.newerServices(t)
	// Ports may have moved between services, so all old versions release theirs first.
	for _, s := range newer {
		t.unindexService(t.services.m[s.ID])
	}
	var failed []*overlay.Service
	for _, s := range newer {
		old := t.services.m[s.ID]
		if err := t.restoreService(s.ID, m.verifiedService(t, s, old.Publish)); err != nil {
			m.noteReverted("service %s: %s (%v); set it again with `heddle service update`", t.qualifiedName(s.ID),
				changedFields(old.ServiceSpec, s.ServiceSpec), err)
			failed = append(failed, old)
			continue
		}
		m.noteUpdated("service " + t.qualifiedName(s.ID))
	}
	for _, old := range failed {
		if err := t.restoreService(old.ID, *old); err != nil {
			delete(t.services.m, old.ID)
			m.noteLost("service %s (%v): recreate it with `heddle service create`", old.Name, err)
		}
	}
	m.unpublishVanished(t)
}

// newerServices returns the newest version of each existing service that was updated after base.
func (m *merger) newerServices(t *tables) (newer []heldService) {
	seen := map[overlay.ServiceID]bool{}
	for _, s := range m.newestServices() {
		old := t.services.m[s.ID]
		if old == nil || seen[s.ID] || s.Network != old.Network || s.Updated <= m.base {
			continue
		}
		if m.forked && !slices.ContainsFunc(m.witnesses, func(w witness) bool { return w.node == s.from }) {
			continue
		}
		seen[s.ID] = true
		if !m.edited[key{table: tService, service: s.ID, network: s.Network}] && s.Updated > old.Updated {
			newer = append(newer, s)
			continue
		}
		// Both histories have changed it.
		if diff := changedFields(old.ServiceSpec, s.ServiceSpec); diff != "" && m.forked {
			m.noteReverted("service %s: %s; set it again with `heddle service update`", t.qualifiedName(s.ID), diff)
		}
	}
	return newer
}

// unpublishVanished handles services that a newer node should hold and does not. Every node holds an
// ingress service, so it was either removed or unpublished. Only the network's participants know
// which, and both close its ingress ports.
func (m *merger) unpublishVanished(t *tables) {
	if len(m.witnesses) == 0 || m.witnesses[0].Told == nil {
		return
	}
	summary := m.witnesses[0].Told
	for _, s := range sortedValues(t.services.m) {
		switch {
		case summary.Services[s.ID] || s.Updated > summary.Revision:
		case m.forked:
			removed := slices.ContainsFunc(m.witnesses, func(w witness) bool { return removedAt(w.Told, *s) })
			if s.Updated <= m.base && (s.Ingress() || removed) {
				m.noteReverted("the removal or unpublishing of service %s; check `heddle service ls`", t.qualifiedName(s.ID))
			}
		case s.Ingress():
			next := *s
			next.Publish = slices.DeleteFunc(slices.Clone(s.Publish), func(p overlay.Publish) bool {
				return p.Mode == overlay.PublishIngress
			})
			t.replaceService(s, &next)
			m.noteReverted("a change to service %s that no reachable node holds (its ingress ports stay closed); update or remove the service again", t.qualifiedName(s.ID))
		}
	}
}

// verifiedService returns the service without the published ports that its holder could not have
// added. had is what the service published before.
func (m *merger) verifiedService(
	t *tables, s heldService, had []overlay.Publish,
) overlay.Service {
	if !m.enabled {
		return s.Service
	}
	if m.settings != nil {
		had = slices.Concat(had, m.settings.Ports[s.ID])
	}
	s.Publish = slices.DeleteFunc(slices.Clone(s.Publish), func(p overlay.Publish) bool {
		_, listener := t.nodeListener(p)
		if slices.Contains(had, p) ||
			listener == "" && (m.trusted[s.from] || t.Params.WorkerMayPublish(p)) {
			return false
		}
		m.noteReverted("published port %d/%s of service %s (cannot be verified); add it again with `heddle service update --publish-add`", p.Port, p.Proto, s.Name)
		return true
	})
	return s.Service
}
