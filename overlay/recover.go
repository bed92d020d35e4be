package overlay

// RecoverRequest has a manager go on alone, after the others were lost for good.
type RecoverRequest struct {
	// Try changes nothing: the answer says what would be done.
	Try bool `json:"try,omitempty"`
}

// Recovery is what a manager does when it goes on alone. Nodes are given by name, sorted.
type Recovery struct {
	Epoch   uint64   // that begins
	Removed []string // managers that did not answer: they are out of the cluster
	Demoted []string // managers that answered: they are workers, and can be promoted
	// Silent are workers that did not answer: what was leased to them alone after this manager's
	// last entry is not known.
	Silent  []string
	Learned Learned // later than this manager's last entry, from other nodes
	// Gone are networks and services that were removed after that entry, as others know.
	Gone []string
	Lost []string // what they know that could not be taken over, each with what to do
	// Updated are the existing objects for which another node's newer version was adopted.
	Updated []string `json:",omitempty"`
	// Reverted are later changes that could not be verified or applied, each with a remedy.
	Reverted []string `json:",omitempty"`
}

// Learned counts what was taken over from other nodes.
type Learned struct{ Nodes, Networks, Leases, Services int }

// Held is what a node holds of the managers' word that is later than a revision.
type Held struct {
	Revision uint64                `json:"revision"`          // of the newest
	Manager  bool                  `json:"manager,omitempty"` // the node runs one
	Nodes    map[NodeID]Node       `json:"nodes,omitempty"`
	Removals map[NodeID]Signed     `json:"removals,omitempty"`
	Networks map[NetworkID]Network `json:"networks,omitempty"`
	Services map[ServiceID]Service `json:"services,omitempty"`
	Leases   []Signed              `json:"leases,omitempty"` // of any node
	Ring     []RingKey             `json:"ring,omitempty"`   // by which all that was signed
	// Told is nil where the node's facts are not later, or do not have every network.
	Told *Told `json:"told,omitempty"`
	// Settings and Checkpoint accompany Told. Versions before level 10 send neither.
	Settings   *ClusterSettings `json:"settings,omitempty"`
	Checkpoint Signed           `json:"checkpoint,omitzero"`
}

// Told is what there was at a revision: what it lacks was removed.
type Told struct {
	Revision uint64             `json:"revision"`
	Networks map[NetworkID]bool `json:"networks"` // true: all its services are in Services
	Services map[ServiceID]bool `json:"services"`
	Digest   string             `json:"digest,omitempty"` // of the history up to Revision; level 10
}

// Lacks says whether a network of a revision was removed.
func (t *Told) Lacks(n NetworkID, made uint64) bool {
	_, there := t.Networks[n]
	return !there && made <= t.Revision
}

// HeldSince is what the facts have that is later than a revision.
func (f *Facts) HeldSince(revision uint64) Held {
	h := Held{
		Revision: f.Revision, Ring: f.Ring,
		Nodes: map[NodeID]Node{}, Removals: map[NodeID]Signed{},
		Networks: map[NetworkID]Network{}, Services: map[ServiceID]Service{},
	}
	for id, n := range f.Nodes {
		if n.Index > revision {
			h.Nodes[id] = n
		}
	}
	for id, s := range f.Removals {
		var r Removal
		if s.Decode(DomainRemoval, &r) == nil && r.Index > revision {
			h.Removals[id] = s
		}
	}
	told := &Told{f.Revision, map[NetworkID]bool{}, map[ServiceID]bool{}, f.Digest}
	for id, n := range f.All() {
		// Of a manager, or one takes part.
		told.Networks[id] = f.Catalog.Len() == 0 || len(f.Leases[id]) > 0
		if n.Created > revision {
			h.Networks[id] = n
		}
	}
	for id, s := range f.Services.All() {
		told.Services[id] = true
		if max(s.Created, s.Updated) > revision {
			h.Services[id] = s
		}
	}
	for _, leases := range f.Leases {
		h.AddLeases(leases, revision)
	}
	if f.Revision > revision && f.Level >= 5 { // with which workers are told of all networks
		settings := NewClusterSettings(f.Params, f.Floating, f.Nodes, f.All(), f.Services.All())
		h.Told, h.Settings, h.Checkpoint = told, &settings, f.Checkpoint
	}
	return h
}

// AddLeases adds those of a network's leases that are later than a revision.
func (h *Held) AddLeases(leases map[NodeID]Signed, revision uint64) {
	for _, s := range leases {
		var l Lease
		if s.Decode(DomainLease, &l) == nil && l.Index > revision {
			h.Leases = append(h.Leases, s)
		}
	}
}
