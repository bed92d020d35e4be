package state

import (
	"cmp"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// reportedService is a version of a service and the node that reported it.
type reportedService struct {
	overlay.Service
	from overlay.NodeID
}

// dropRemovedServices deletes the services that other nodes know to have been removed.
func (m *merger) dropRemovedServices() {
	for _, s := range sortedValues(m.Services) {
		if m.serviceWasRemoved(*s) {
			delete(m.Services, s.ID)
			m.Gone = append(m.Gone, "service "+s.Name)
		}
	}
}

// serviceWasRemoved reports whether an acceptable summary shows the service to have been removed.
func (m *merger) serviceWasRemoved(s overlay.Service) bool {
	return slices.ContainsFunc(m.summaries, func(summary nodeSummary) bool {
		return showsRemoval(&summary.Told, s) && m.acceptsServiceRemoval(summary, s)
	})
}

// collectServices records the services of one report for updateServices and adoptServices.
func (m *merger) collectServices(from overlay.NodeID, services map[overlay.ServiceID]overlay.Service) {
	for _, s := range sortedValues(services) {
		if !m.acceptsServices(from, s.Network) {
			m.refusedServices = append(m.refusedServices, s)
			continue
		}

		_, exists := m.Services[s.ID]
		removedHere := !exists && m.journaled[rowKey{kind: serviceRow, service: s.ID, network: s.Network}]
		if !removedHere {
			m.reportedServices = append(m.reportedServices, reportedService{Service: s, from: from})
		}
	}
}

// newestServices returns the reported versions, most recently updated first.
func (m *merger) newestServices() []reportedService {
	if m.legacy {
		return m.reportedServices
	}
	return slices.SortedStableFunc(slices.Values(m.reportedServices), func(a, b reportedService) int {
		// An older node reports the same version without its ingress nodes.
		return cmp.Or(cmp.Compare(b.Updated, a.Updated), cmp.Compare(len(b.IngressNodes), len(a.IngressNodes)))
	})
}

// adoptServices adopts services created after the snapshot.
func (m *merger) adoptServices(t *tables) {
	for _, s := range m.newestServices() {
		_, inSnapshot := m.Services[s.ID]
		alreadyAdopted := t.services.rows[s.ID] != nil
		if inSnapshot || alreadyAdopted || m.serviceWasRemoved(s.Service) {
			continue
		}

		if err := t.restoreService(s.ID, m.verifiedService(t, s, overlay.ServiceSpec{})); err != nil {
			m.noteLostService(s.Name, err)
			continue
		}
		m.Learned.Services++
	}
}

func (m *merger) noteLostService(name string, err error) {
	m.noteLost("service %s (%v): recreate it with `heddle service create`", name, err)
}

// updateServices applies later changes to the services that this state has.
func (m *merger) updateServices(t *tables) {
	if m.legacy {
		return
	}

	// Ports may have moved between services, so all old versions release theirs first.
	newer := m.newerServices(t)
	for _, s := range newer {
		t.unindexService(t.services.rows[s.ID])
	}

	var failed []*overlay.Service
	for _, s := range newer {
		old := t.services.rows[s.ID]
		if err := t.restoreService(s.ID, m.verifiedService(t, s, old.ServiceSpec)); err != nil {
			m.noteReverted("service %s: %s (%v); set it again with `heddle service update`",
				t.qualifiedName(s.ID), changedFields(old.ServiceSpec, s.ServiceSpec), err)
			failed = append(failed, old)
			continue
		}
		m.noteUpdated("service " + t.qualifiedName(s.ID))
	}

	// Where the update failed, put the old version back. Another service may have its ports by now.
	for _, old := range failed {
		if err := t.restoreService(old.ID, *old); err != nil {
			delete(t.services.rows, old.ID)
			m.noteLostService(old.Name, err)
		}
	}

	m.unpublishVanished(t)
}

// newerServices returns the newest version of each existing service that was updated after base.
func (m *merger) newerServices(t *tables) (newer []reportedService) {
	seen := map[overlay.ServiceID]bool{}
	for _, s := range m.newestServices() {
		old := t.services.rows[s.ID]
		if old == nil || seen[s.ID] || s.Network != old.Network || s.Updated <= m.base {
			continue
		}
		if _, isAhead := m.reportOf(s.from); m.forked && !isAhead {
			continue
		}
		seen[s.ID] = true

		editedHere := m.edited[rowKey{kind: serviceRow, service: s.ID, network: s.Network}]
		if !editedHere && s.Updated > old.Updated {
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

// unpublishVanished handles services that the newest node should hold and does not. Every node holds
// an ingress service, so it was either removed or unpublished. Only the network's participants know
// which, and both close its ingress ports.
func (m *merger) unpublishVanished(t *tables) {
	if len(m.ahead) == 0 || m.ahead[0].summary() == nil {
		return
	}
	summary := m.ahead[0].summary()

	for _, s := range sortedValues(t.services.rows) {
		if summary.Services[s.ID] || s.Updated > summary.Revision {
			continue
		}
		if m.forked {
			m.listVanishedAfterFork(t, s)
		} else if s.Ingress() {
			m.closeIngressPorts(t, s)
		}
	}
}

// listVanishedAfterFork reports a service that the other history has removed or unpublished, unless
// this one has changed it since the fork.
func (m *merger) listVanishedAfterFork(t *tables, s *overlay.Service) {
	removed := slices.ContainsFunc(m.ahead, func(report nodeReport) bool {
		return showsRemoval(report.summary(), *s)
	})
	if s.Updated <= m.base && (s.Ingress() || removed) {
		m.noteReverted("the removal or unpublishing of service %s; check `heddle service ls`", t.qualifiedName(s.ID))
	}
}

func (m *merger) closeIngressPorts(t *tables, s *overlay.Service) {
	next := *s
	next.Publish = slices.DeleteFunc(slices.Clone(s.Publish), func(p overlay.Publish) bool {
		return p.Mode == overlay.PublishIngress
	})
	t.replaceService(s, &next)
	m.noteReverted("a change to service %s that no reachable node holds (its ingress ports stay closed); update or remove the service again",
		t.qualifiedName(s.ID))
}

// verifiedService returns the service without the published ports that the reporting node could not
// have added, or opened on more nodes. before is the version that the managers know, if any.
func (m *merger) verifiedService(t *tables, s reportedService, before overlay.ServiceSpec) overlay.Service {
	if m.legacy {
		return s.Service
	}

	known := []overlay.ServiceSpec{before}
	if m.settings != nil {
		known = append(known, overlay.ServiceSpec{Publish: m.settings.Ports[s.ID], IngressNodes: m.settings.IngressNodes[s.ID]})
	}
	var verified []overlay.Publish
	for _, k := range known {
		addsNodes := overlay.AddsIngressNodes(k.IngressNodes, s.IngressNodes)
		for _, p := range k.Publish {
			if !addsNodes || p.Mode == overlay.PublishLocal {
				verified = append(verified, p)
			}
		}
	}

	s.Publish = slices.DeleteFunc(slices.Clone(s.Publish), func(p overlay.Publish) bool {
		if slices.Contains(verified, p) || m.mayPublish(t, s.from, p) {
			return false
		}
		m.noteReverted("published port %d/%s of service %s (cannot be verified); add it again with `heddle service update --publish-add`",
			p.Port, p.Proto, s.Name)
		return true
	})
	return s.Service
}

// mayPublish reports whether the node could have published the port through the API.
func (m *merger) mayPublish(t *tables, node overlay.NodeID, p overlay.Publish) bool {
	if _, use := t.nodeListener(p); use != "" {
		return false
	}
	return m.trusted[node] || t.Params.WorkerMayPublish(p)
}
