package state

import (
	"bytes"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// Learn takes over what a node holds of an earlier epoch that this history lacks: the node did not
// answer when a manager went on alone. Apply answers a [NodeResult].
type Learn struct {
	Node overlay.NodeID `json:"node"`
	Held overlay.Held   `json:"held"`
}

func (c Learn) later() []need {
	verifiable := c.Held.Settings != nil || c.Held.Checkpoint.Body != nil
	return []need{{overlay.CoexistenceLevel, verifiable, "verifying a returning node's state"}}
}

func (c Learn) apply(t *tables, index uint64) (ref, error) {
	_, next, err := c.learned(t.file(), index)
	if err != nil {
		return ref{}, err
	}
	if changes := differing(t, next); len(changes) > 0 {
		*t = *next
		t.changes = changes
	}
	return ref{Node: c.Node}, nil
}

// learned is a state with what is taken over. The state stays as it is.
func (c Learn) learned(f snapshotFile, index uint64) (*learning, *tables, error) {
	f.Applied = index
	l := &learning{snapshotFile: &f, late: c.Node}
	// Managers of every version must apply an entry identically.
	l.enabled, l.unattended = f.Level >= overlay.CoexistenceLevel, true
	l.examineLate(c.Node, c.Held)
	l.learn(map[overlay.NodeID]overlay.Held{c.Node: l.lacked(c.Held)})
	next, err := f.tables()
	if err != nil {
		return nil, nil, overlay.Errorf(overlay.Invalid, "take over what node %s holds: %w",
			c.Node.Short(), err)
	}
	l.updateServices(next)
	l.serve(next)
	l.listUnverified(next)
	return l, next, nil
}

// TryLearn says what a Learn would do, and whether it would change anything.
func (s *State) TryLearn(c Learn) (overlay.Recovery, bool, error) {
	f := s.Snapshot().f
	l, next, err := c.learned(f, f.Applied+1)
	if err != nil {
		return overlay.Recovery{}, false, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return l.Recovery, len(differing(s.t, next)) > 0, nil
}

// Ended is the last entry of an earlier epoch that this history has, or false where it does not
// know.
func (s *State) Ended(epoch uint64) (entry uint64, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	entry, known = s.t.Ends[epoch]
	return entry, known
}

// lacks says whether this history went on without an entry of an earlier epoch.
func (l *learning) lacks(entry uint64) bool {
	end, ended := l.Ends[overlay.EpochOf(entry)]
	return ended && entry > end
}

// lacked is what this history lacks of what a node holds.
func (l *learning) lacked(h overlay.Held) overlay.Held {
	out := overlay.Held{
		Revision: h.Revision, Nodes: maps.Clone(h.Nodes), Networks: maps.Clone(h.Networks),
		Services: maps.Clone(h.Services),
	}
	maps.DeleteFunc(out.Nodes, func(_ overlay.NodeID, n overlay.Node) bool {
		return !l.lacks(n.Index)
	})
	maps.DeleteFunc(out.Networks, func(_ overlay.NetworkID, n overlay.Network) bool {
		return !l.lacks(n.Created)
	})
	maps.DeleteFunc(out.Services, func(_ overlay.ServiceID, s overlay.Service) bool {
		_, known := l.Services[s.ID]
		return !l.lacks(s.Created) && !(l.enabled && known && l.lacks(s.Updated))
	})
	for _, s := range h.Leases {
		var of overlay.Lease
		if s.Decode(overlay.DomainLease, &of) == nil && l.lacks(of.Index) {
			out.Leases = append(out.Leases, s)
		}
	}
	return out
}

// both adds to the lease that a node has here what it was leased in an earlier epoch, where nobody
// has it, and says whether there is any.
func (l *learning) both(
	n snapshotNetwork, all map[overlay.NodeID]lease, here *lease, earlier lease,
) bool {
	if checkGrants(n.Network, earlier.Grants) != nil {
		return false
	}
	own, taken := &ipam.Set{}, l.others(n)
	untaken(own, here.Grants)
	for _, of := range all {
		untaken(taken, of.Grants)
	}
	lacks := untaken(own, earlier.Grants)
	more := untaken(taken, lacks)
	if !slices.Equal(lacks, more) {
		l.loseAddresses(n.Network, here.Node)
	}
	here.Grants = append(slices.Clip(here.Grants), more...)
	here.signed = l.sign(*here)
	return len(more) > 0
}

// differing are the rows of a later state that are not in t, or are others there.
func differing(t, next *tables) (keys []key) {
	for id := range next.nodes.m {
		if _, there := t.nodes.m[id]; !there {
			keys = append(keys, key{table: tNode, node: id})
		}
	}
	for id, s := range next.services.m {
		old, there := t.services.m[id]
		if !there || old.Updated != s.Updated {
			keys = append(keys, key{table: tService, service: id, network: s.Network})
		}
		if there && old.Ingress() && !s.Ingress() {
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
		old, there := t.networks.m[id]
		if !there {
			old = &network{}
		}
		if old.def.VNI != n.def.VNI {
			keys = append(keys, key{table: tNetwork, network: id})
		}
		for node, lease := range n.leases {
			was, had := old.leases[node]
			if !had {
				keys = append(keys, key{table: tEntered, node: node, network: id})
			}
			if !bytes.Equal(was.Body, lease.Body) {
				keys = append(keys, key{table: tLease, node: node, network: id})
			}
		}
	}
	return keys
}
