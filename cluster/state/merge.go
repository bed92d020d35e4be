package state

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// merging is the part of a recovery that handles changes to existing objects. A change is adopted
// if a worker could have made it through the API, if a manager reports it, or if it matches a signed
// checkpoint. Any other change is listed as reverted. See docs/dev/decisions/0045.
type merging struct {
	enabled    bool // false for a Learn entry below overlay.CoexistenceLevel
	unattended bool // no operator has asked for this recovery
	now        int64

	base   uint64       // the last entry known to be in both this history and the nodes'
	edited map[key]bool // rows that this manager may have changed after base

	witnesses  []witness                  // nodes that are ahead of base, newest first
	trusted    map[overlay.NodeID]bool    // nodes that are managers according to this state
	settings   *overlay.ClusterSettings   // the newest verified settings after base
	checkpoint *overlay.Checkpoint        // the newest valid checkpoint, even if it is not after base
	reshaped   map[overlay.NetworkID]bool // networks whose reserved addresses may have changed

	reporters        map[*overlay.Told]overlay.NodeID // the node that each summary is from
	acceptedServices map[serviceSource]bool           // cached results of acceptsServices
	refusedNetworks  []overlay.Network                // see listRefused
	refusedServices  []overlay.Service
}

// witness is the state that one node holds.
type witness struct {
	overlay.Held
	node overlay.NodeID
}

// divergence returns the last entry that this history is known to share with the other nodes, the
// rows that it has changed since, and the nodes that hold a later or a different history.
func (s *State) divergence(a RecoveryInput) (base uint64, edited map[key]bool, ahead []overlay.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.t
	for id, h := range a.Held {
		switch {
		case h.Told == nil:
		case h.Told.Revision > t.applied,
			a.Forked && h.Told.Digest != "" && h.Told.Digest != s.journal.digestAt(h.Told.Revision):
			ahead = append(ahead, id)
		}
	}
	if !a.Forked {
		return t.applied, nil, ahead
	}
	// The fork itself is not recorded. A row that is identical on both sides predates it.
	base = s.journal.floor
	for _, id := range ahead {
		base = max(base, t.newestShared(a.Held[id]))
	}
	edited, _ = s.journal.since(base)
	return base, edited, ahead
}

// newestShared returns the highest index of a row that both this state and the node hold.
func (t *tables) newestShared(h overlay.Held) (index uint64) {
	for id, n := range h.Nodes {
		if sameJSON(n, t.nodes.m[id]) {
			index = max(index, n.Index)
		}
	}
	for id := range h.Networks {
		if own := t.networks.m[id]; own != nil {
			index = max(index, own.def.Created)
		}
	}
	for id, s := range h.Services {
		if own := t.services.m[id]; own != nil && sameJSON(s, own) {
			index = max(index, own.Updated)
		} else if own != nil {
			index = max(index, own.Created)
		}
	}
	for _, s := range h.Leases {
		var m overlay.Lease
		if s.Decode(overlay.DomainLease, &m) != nil {
			continue
		}
		if n := t.networks.m[m.Network]; n != nil && bytes.Equal(n.leases[m.Node].Body, s.Body) {
			index = max(index, m.Index)
		}
	}
	return index
}

// findWitnesses records the nodes that are ahead, and finds the newest settings that can be
// verified.
func (m *merger) findWitnesses(held map[overlay.NodeID]overlay.Held, ahead []overlay.NodeID) {
	m.trusted = map[overlay.NodeID]bool{}
	for id := range held {
		m.trusted[id] = m.Nodes[id].Role == overlay.Manager
	}
	trust := overlay.Trust{Place: m.Place, Ring: m.Ring}
	for _, h := range held {
		for _, s := range h.Removals {
			if r, err := trust.CheckRemoval(s); err == nil {
				delete(m.trusted, r.Node)
			}
		}
	}
	for _, id := range ahead {
		m.witnesses = append(m.witnesses, witness{held[id], id})
	}
	slices.SortFunc(m.witnesses, func(a, b witness) int {
		return cmp.Or(cmp.Compare(b.stateRevision(), a.stateRevision()), cmp.Compare(a.node, b.node))
	})
	newest := m.base
	for _, w := range m.witnesses {
		c, err := trust.CheckCheckpoint(w.Checkpoint)
		if err == nil && (m.checkpoint == nil || c.Index > m.checkpoint.Index) {
			m.checkpoint = &c
		}
		switch {
		case w.Settings == nil:
		case err == nil && c.Settings == w.Settings.Digest():
			if c.Index > newest {
				m.settings, newest = w.Settings, c.Index
			}
		case m.trusted[w.node] && w.stateRevision() > newest:
			m.settings, newest = w.Settings, w.stateRevision()
		}
	}
}

// findLateWitness is examine for a node that returns after the recovery has finished.
func (m *merger) findLateWitness(id overlay.NodeID, h overlay.Held) {
	if m.enabled {
		m.findWitnesses(map[overlay.NodeID]overlay.Held{id: h}, []overlay.NodeID{id})
	}
}

// stateRevision returns the revision of the node's copy of the cluster state. Held.Revision may be
// higher, because it includes leases that were granted directly.
func (w witness) stateRevision() uint64 {
	if w.Told != nil {
		return w.Told.Revision
	}
	return w.Revision
}

func (m *merger) noteUpdated(what string) {
	if !slices.Contains(m.Updated, what) {
		m.Updated = append(m.Updated, what)
	}
}

func (m *merger) noteReverted(format string, args ...any) {
	if s := fmt.Sprintf(format, args...); !slices.Contains(m.Reverted, s) {
		m.Reverted = append(m.Reverted, s)
	}
}

// sameJSON reports whether two values have the same encoding, in which an omitted empty map or
// slice equals a nil one.
func sameJSON(a, b any) bool {
	x, _ := json.Marshal(a)
	y, _ := json.Marshal(b)
	return bytes.Equal(x, y)
}

// changedFields describes the JSON fields in which next differs from old, with their values in
// next. It returns "" if there are none.
func changedFields(old, next any) string {
	fields := func(v any) map[string]json.RawMessage {
		out := map[string]json.RawMessage{}
		b, _ := json.Marshal(v)
		_ = json.Unmarshal(b, &out) // callers pass structs
		return out
	}
	was, is := fields(old), fields(next)
	all := maps.Clone(was)
	maps.Copy(all, is)
	var out []string
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if !bytes.Equal(was[name], is[name]) {
			out = append(out, fmt.Sprintf("%s=%.200s", name, cmp.Or(string(is[name]), "default")))
		}
	}
	return strings.Join(out, ", ")
}
