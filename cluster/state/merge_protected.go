package state

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
)

// Workers may not change a protected network or its services (see access.Protected), so a recovery
// accepts their copies only if they match the digests in a signed checkpoint.

// maxCheckpointNetworks keeps a checkpoint below overlay.MaxStatement.
const maxCheckpointNetworks = 64

// protectedDigests returns the digests of the protected networks, or truncated if there are too
// many.
func (t *tables) protectedDigests() (all map[overlay.NetworkID]overlay.NetworkDigest, truncated bool) {
	var protected []overlay.NetworkID
	for id, n := range t.networks.m {
		if access.Protected(t.Params, n.def) {
			protected = append(protected, id)
		}
	}
	if len(protected) == 0 || len(protected) > maxCheckpointNetworks {
		return nil, len(protected) > 0
	}
	all = map[overlay.NetworkID]overlay.NetworkDigest{}
	for _, id := range protected {
		services := map[overlay.ServiceID]overlay.Service{}
		for s := range t.pools[id].services {
			services[s] = *t.services.m[s]
		}
		all[id] = overlay.NetworkDigest{Spec: shortDigest(t.networks.m[id].def.NetworkSpec), Services: shortDigest(services)}
	}
	return all, false
}

// shortDigest returns 128 bits of the SHA-256 of v as JSON.
func shortDigest(v any) string {
	b, _ := json.Marshal(v) // sorts maps, and no row can fail to encode
	sum := sha256.Sum256(b)
	return base64.RawURLEncoding.EncodeToString(sum[:16])
}

// laterCheckpoint returns the newest checkpoint if it is ahead of this state, or the zero value.
func (m *merger) laterCheckpoint() overlay.Checkpoint {
	if m.checkpoint == nil || m.checkpoint.Index <= m.base {
		return overlay.Checkpoint{}
	}
	return *m.checkpoint
}

// isProtected reports whether a node's copy of the network or its services has to be verified.
func (m *merger) isProtected(from overlay.NodeID, n overlay.Network) bool {
	if !m.enabled || m.trusted[from] {
		return false
	}
	params := m.Params
	if m.settings != nil && m.late == "" && !m.edited[key{table: tParams}] {
		params = m.settings.Params
	}
	_, listed := m.laterCheckpoint().Protected[n.ID]
	return listed || access.Protected(params, n)
}

// acceptsSpec reports whether the node's version of network n may be adopted.
func (m *merger) acceptsSpec(from overlay.NodeID, n overlay.Network, held overlay.NetworkSpec) bool {
	return !m.isProtected(from, n) || m.laterCheckpoint().Protected[n.ID].Spec == shortDigest(held)
}

// acceptsNewNetwork reports whether a network that this state lacks may be adopted from the node.
func (m *merger) acceptsNewNetwork(from overlay.NodeID, n overlay.Network) bool {
	if _, known := m.Networks[n.ID]; known || m.acceptsSpec(from, n, n.NetworkSpec) {
		return true
	}
	// Without digests, a lease at least proves that the managers created the network. Dropping it
	// would disconnect its workloads.
	if m.laterCheckpoint().Protected == nil && m.holdsLease(from, n.ID) {
		m.noteUpdated("network " + n.Name + " (as a worker reports it; check its settings)")
		return true
	}
	if n.Created > m.base {
		m.refusedNetworks = append(m.refusedNetworks, n)
	}
	return false
}

// witness returns the state of a node that is ahead, or the zero value.
func (m *merger) witness(node overlay.NodeID) overlay.Held {
	if i := slices.IndexFunc(m.witnesses, func(w witness) bool { return w.node == node }); i >= 0 {
		return m.witnesses[i].Held
	}
	return overlay.Held{}
}

// holdsLease reports whether the node holds a valid lease in the network.
func (m *merger) holdsLease(node overlay.NodeID, id overlay.NetworkID) bool {
	return slices.ContainsFunc(m.witness(node).Leases, func(s overlay.Signed) bool {
		var l overlay.Lease
		if s.Decode(overlay.DomainLease, &l) != nil || l.Network != id {
			return false
		}
		_, err := overlay.Trust{Place: m.Place, Ring: m.Ring}.CheckLease(s)
		return err == nil
	})
}

// serviceSource identifies one node's copy of the services of one network.
type serviceSource struct {
	node    overlay.NodeID
	network overlay.NetworkID
}

// acceptsServices reports whether the node's version of the network's services may be adopted.
func (m *merger) acceptsServices(from overlay.NodeID, id overlay.NetworkID) bool {
	n := m.Networks[id].Network
	if n.ID = id; !m.isProtected(from, n) {
		return true
	}
	source := serviceSource{from, id}
	if _, cached := m.acceptedServices[source]; !cached {
		// A node sends only the services that are newer than this state, and the IDs of the rest.
		services, held := map[overlay.ServiceID]overlay.Service{}, m.witness(from)
		for key, s := range m.Services {
			if s.Network == id && held.Told != nil && held.Told.Services[key] {
				services[key] = *s
			}
		}
		for key, s := range held.Services {
			if s.Network == id {
				services[key] = s
			}
		}
		if m.acceptedServices == nil {
			m.acceptedServices = map[serviceSource]bool{}
		}
		m.acceptedServices[source] = m.laterCheckpoint().Protected[id].Services == shortDigest(services)
	}
	return m.acceptedServices[source]
}

// acceptsNetworkRemoval reports whether the node's report that the network is gone may be adopted.
func (m *merger) acceptsNetworkRemoval(from overlay.NodeID, n overlay.Network) bool {
	if !m.trusted[from] && m.keepsPolicy(n) {
		return false
	}
	c := m.laterCheckpoint()
	_, listed := c.Protected[n.ID]
	return !m.isProtected(from, n) || c.Index > 0 && !c.ProtectedTruncated && !listed
}

// acceptsServiceRemoval reports whether a summary's report that the service is gone may be adopted.
func (m *merger) acceptsServiceRemoval(t *overlay.Told, s overlay.Service) bool {
	from, n := m.reporters[t], m.Networks[s.Network].Network
	if n.ID = s.Network; t.Lacks(s.Network, s.Created) {
		return m.acceptsNetworkRemoval(from, n)
	}
	_, held := m.witness(from).Services[s.ID]
	return !m.isProtected(from, n) || !held && m.acceptsServices(from, s.Network)
}

// listRefused reports what workers hold of protected networks and the recovered state lacks.
func (m *merger) listRefused(t *tables) {
	for _, n := range m.refusedNetworks {
		if t.networks.m[n.ID] == nil {
			m.noteReverted("the creation of network %s (only workers hold it, and it cannot be verified); run `heddle network create`", n.Name)
		}
	}
	for _, s := range m.refusedServices {
		switch own := t.services.m[s.ID]; {
		case s.Updated <= m.base || t.networks.m[s.Network] == nil:
		case own == nil:
			m.noteReverted("the creation of service %s/%s (only workers hold it, and it cannot be verified); run `heddle service create`", t.networkName(s.Network), s.Name)
		case own.Updated < s.Updated:
			m.noteReverted("service %s: %s (cannot be verified); set it again with `heddle service update`", t.qualifiedName(s.ID), changedFields(own.ServiceSpec, s.ServiceSpec))
		}
	}
	for _, s := range sortedValues(t.services.m) {
		if slices.ContainsFunc(m.summaries, func(told *overlay.Told) bool { return removedAt(told, *s) }) {
			m.noteReverted("the removal of service %s (cannot be verified); check `heddle service ls`", t.qualifiedName(s.ID))
		}
	}
}
