package overlay

// RecoverRequest makes a manager force a new single-manager cluster after quorum is permanently
// lost.
type RecoverRequest struct {
	// Try requests a dry run: the response describes what would be done.
	Try bool `json:"try,omitempty"`
}

// Recovery is the outcome of a recovery or restore. Nodes are listed by name, in sorted order.
type Recovery struct {
	Epoch   uint64   // the new epoch
	Removed []string // unreachable managers, now removed from the cluster
	Demoted []string // reachable managers, now workers that can be promoted again
	// Silent lists the unreachable workers. Leases that only they received after this manager's
	// last Raft entry are unknown.
	Silent  []string
	Learned Learned // objects newer than that entry, adopted from other nodes
	// Gone lists the networks and services that other nodes report as removed after that entry.
	Gone []string
	Lost []string // objects that could not be adopted, each with a remedy
	// Updated are the existing objects for which another node's newer version was adopted.
	Updated []string `json:",omitempty"`
	// Reverted are later changes that could not be verified or applied, each with a remedy.
	Reverted []string `json:",omitempty"`
	// Warnings are possible problems with this node's addresses, each with a remedy.
	Warnings []string `json:",omitempty"`
}

// Learned counts the objects that were adopted from other nodes.
type Learned struct{ Nodes, Networks, Leases, Services int }

// Held is the part of a node's cached cluster state that is newer than a given revision.
type Held struct {
	Revision uint64                `json:"revision"`          // the node's latest revision
	Manager  bool                  `json:"manager,omitempty"` // the node runs a manager
	Nodes    map[NodeID]Node       `json:"nodes,omitempty"`
	Removals map[NodeID]Signed     `json:"removals,omitempty"`
	Networks map[NetworkID]Network `json:"networks,omitempty"`
	Services map[ServiceID]Service `json:"services,omitempty"`
	Leases   []Signed              `json:"leases,omitempty"` // of any node
	Ring     []RingKey             `json:"ring,omitempty"`   // the keys that signed the statements
	// Told is nil if the node's state is not newer, or does not list every network.
	Told *Told `json:"told,omitempty"`
	// Settings and Checkpoint accompany Told. Versions before level 10 send neither.
	Settings   *ClusterSettings `json:"settings,omitempty"`
	Checkpoint Signed           `json:"checkpoint,omitzero"`
}

// Told lists the networks and services that existed at a revision. Any older ones that it omits
// were removed.
type Told struct {
	Revision uint64             `json:"revision"`
	Networks map[NetworkID]bool `json:"networks"` // true if Services has all of its services
	Services map[ServiceID]bool `json:"services"`
	Digest   string             `json:"digest,omitempty"` // of the history up to Revision; level 10
}

// Lacks reports whether the network n, created at revision made, was removed.
func (t *Told) Lacks(n NetworkID, made uint64) bool {
	_, there := t.Networks[n]
	return !there && made <= t.Revision
}

// HeldSince returns the part of the state that is newer than revision.
func (f *ClusterState) HeldSince(revision uint64) Held {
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
		// A node has all services of a network if it is a manager or a participant.
		told.Networks[id] = f.Catalog.Len() == 0 || len(f.Leases[id]) > 0
		if max(n.Created, n.PolicyVersion.Index) > revision {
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
	if f.Revision > revision && f.Level >= 5 { // from level 5, workers know all networks
		settings := NewClusterSettings(f.Params, f.Floating, f.EgressIPs, f.Nodes, f.All(), f.Services.All())
		h.Told, h.Settings, h.Checkpoint = told, &settings, f.Checkpoint
	}
	return h
}

// AddLeases adds the leases that are newer than revision.
func (h *Held) AddLeases(leases map[NodeID]Signed, revision uint64) {
	for _, s := range leases {
		var l Lease
		if s.Decode(DomainLease, &l) == nil && l.Index > revision {
			h.Leases = append(h.Leases, s)
		}
	}
}
