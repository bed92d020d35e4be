package state

import (
	"bytes"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// Learn merges state from an earlier epoch that a node holds and this history lacks, because the
// node was unreachable during a recovery. Apply returns a [NodeResult].
type Learn struct {
	Node overlay.NodeID `json:"node"`
	Held overlay.Held   `json:"held"`
}

func (c Learn) requirements() []requirement {
	verifiable := c.Held.Settings != nil || c.Held.Checkpoint.Body != nil
	return []requirement{{overlay.CoexistenceLevel, verifiable, "verifying a returning node's state"}}
}

func (c Learn) apply(t *tables, index uint64) (ref, error) {
	_, next, err := c.learned(t.file(), index)
	if err != nil {
		return ref{}, err
	}
	if changes := changedRows(t, next); len(changes) > 0 {
		*t = *next
		t.changes = changes
	}
	return ref{Node: c.Node}, nil
}

// learned returns the merged state without modifying the current one.
func (c Learn) learned(f snapshotFile, index uint64) (*merger, *tables, error) {
	f.Applied = index
	m := &merger{snapshotFile: &f, late: c.Node}
	// Managers of every version must apply an entry identically.
	m.enabled, m.unattended = f.Level >= overlay.CoexistenceLevel, true
	m.findLateWitness(c.Node, c.Held)
	m.learn(map[overlay.NodeID]overlay.Held{c.Node: m.missingPart(c.Held)})
	next, err := f.tables()
	if err != nil {
		return nil, nil, overlay.Errorf(overlay.Invalid, "failed to adopt the state of node %s: %w",
			c.Node.Short(), err)
	}
	m.updateServices(next)
	m.adoptServices(next)
	m.listUnverified(next)
	m.listRefused(next)
	return m, next, nil
}

// TryLearn is a dry run of c. It returns what would be merged and whether anything would change.
func (s *State) TryLearn(c Learn) (overlay.Recovery, bool, error) {
	f := s.Snapshot().f
	m, next, err := c.learned(f, f.Applied+1)
	if err != nil {
		return overlay.Recovery{}, false, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return m.Recovery, len(changedRows(s.t, next)) > 0, nil
}

// Ended returns the last log index of an earlier epoch that this history includes, if it is known.
func (s *State) Ended(epoch uint64) (entry uint64, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	entry, known = s.t.Ends[epoch]
	return entry, known
}

// lacks reports whether the log index belongs to an earlier epoch and is missing from this history.
func (m *merger) lacks(entry uint64) bool {
	end, ended := m.Ends[overlay.EpochOf(entry)]
	return ended && entry > end
}

// missingPart returns the part of a node's state that is missing from this history.
func (m *merger) missingPart(h overlay.Held) overlay.Held {
	out := overlay.Held{
		Revision: h.Revision, Nodes: maps.Clone(h.Nodes), Networks: maps.Clone(h.Networks),
		Services: maps.Clone(h.Services),
	}
	maps.DeleteFunc(out.Nodes, func(_ overlay.NodeID, n overlay.Node) bool {
		return !m.lacks(n.Index)
	})
	maps.DeleteFunc(out.Networks, func(_ overlay.NetworkID, n overlay.Network) bool {
		return !m.lacks(n.Created)
	})
	maps.DeleteFunc(out.Services, func(_ overlay.ServiceID, s overlay.Service) bool {
		_, known := m.Services[s.ID]
		return !m.lacks(s.Created) && !(m.enabled && known && m.lacks(s.Updated))
	})
	for _, s := range h.Leases {
		var l overlay.Lease
		if s.Decode(overlay.DomainLease, &l) == nil && m.lacks(l.Index) {
			out.Leases = append(out.Leases, s)
		}
	}
	return out
}

// mergeEarlierLease adds to a node's current lease the addresses that it held in an earlier epoch
// and that are still free. It reports whether it added any.
func (m *merger) mergeEarlierLease(
	n snapshotNetwork, all map[overlay.NodeID]lease, current *lease, earlier lease,
) bool {
	if checkGrants(n.Network, earlier.Grants) != nil {
		return false
	}
	own, taken := &ipam.Set{}, m.unleasable(n)
	takeFree(own, current.Grants)
	for _, l := range all {
		takeFree(taken, l.Grants)
	}
	lacks := takeFree(own, earlier.Grants)
	more := takeFree(taken, lacks)
	if !slices.Equal(lacks, more) {
		m.noteLostAddresses(n.Network, current.Node)
	}
	current.Grants = append(slices.Clip(current.Grants), more...)
	current.signed = m.sign(*current)
	return len(more) > 0
}

// changedRows returns the rows of next that are missing from t or differ from it.
func changedRows(t, next *tables) (keys []key) {
	for id := range next.nodes.m {
		if _, ok := t.nodes.m[id]; !ok {
			keys = append(keys, key{table: tNode, node: id})
		}
	}
	for id, s := range next.services.m {
		old, ok := t.services.m[id]
		if !ok || old.Updated != s.Updated {
			keys = append(keys, key{table: tService, service: id, network: s.Network})
		}
		if ok && old.Ingress() && !s.Ingress() {
			keys = append(keys, key{table: tUnpublished, service: id})
		}
	}
	for id := range t.ingress {
		if next.ingress[id] == 0 {
			keys = append(keys, key{table: tIngress, network: id})
		}
	}
	for id := range next.ingress {
		if t.ingress[id] == 0 {
			keys = append(keys, key{table: tIngress, network: id})
		}
	}
	for id, n := range next.networks.m {
		old, ok := t.networks.m[id]
		if !ok {
			old = &network{}
		}
		if old.def.VNI != n.def.VNI || old.def.PolicyVersion != n.def.PolicyVersion {
			keys = append(keys, key{table: tNetwork, network: id})
		}
		for node, lease := range n.leases {
			was, had := old.leases[node]
			if !had {
				keys = append(keys, key{table: tJoined, node: node, network: id})
			}
			if !bytes.Equal(was.Body, lease.Body) {
				keys = append(keys, key{table: tLease, node: node, network: id})
			}
		}
	}
	return keys
}
