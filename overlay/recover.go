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

// Held is a node's report to a manager during a recovery or restore: the part of the node's cached
// cluster state that is newer than the manager's revision.
type Held struct {
	Revision uint64                `json:"revision"`          // the node's latest revision
	Manager  bool                  `json:"manager,omitempty"` // the node runs a manager
	Nodes    map[NodeID]Node       `json:"nodes,omitempty"`
	Removals map[NodeID]Signed     `json:"removals,omitempty"`
	Networks map[NetworkID]Network `json:"networks,omitempty"`
	Services map[ServiceID]Service `json:"services,omitempty"`
	Leases   []Signed              `json:"leases,omitempty"` // of any node
	Ring     []RingKey             `json:"ring,omitempty"`   // the keys that signed the statements
	// Told is the node's inventory. It is nil if the node's state is not newer, or does not list every
	// network.
	Told *Told `json:"told,omitempty"`
	// Settings and Checkpoint accompany Told. Versions before level 10 send neither.
	Settings   *ClusterSettings `json:"settings,omitempty"`
	Checkpoint Signed           `json:"checkpoint,omitzero"`
}

// Told is an inventory of the networks and services that existed at a revision, as one node received
// them from the managers. A recovery uses it to detect removals: an older object that it omits was
// removed.
type Told struct {
	Revision uint64             `json:"revision"`
	Networks map[NetworkID]bool `json:"networks"` // true if Services has all of its services
	Services map[ServiceID]bool `json:"services"`
	Digest   string             `json:"digest,omitempty"` // of the history up to Revision; level 10
}

// Lacks reports whether the inventory shows that a network, created at the given revision, was removed.
func (t *Told) Lacks(id NetworkID, created uint64) bool {
	_, listed := t.Networks[id]
	return !listed && created <= t.Revision
}

// HeldSince returns the part of the state that is newer than revision.
func (cs *ClusterState) HeldSince(revision uint64) Held {
	report := Held{
		Revision: cs.Revision,
		Ring:     cs.Ring,
		Nodes:    map[NodeID]Node{},
		Removals: map[NodeID]Signed{},
		Networks: map[NetworkID]Network{},
		Services: map[ServiceID]Service{},
	}

	for id, n := range cs.Nodes {
		if n.Index > revision {
			report.Nodes[id] = n
		}
	}
	for id, signed := range cs.Removals {
		var removal Removal
		if signed.Decode(DomainRemoval, &removal) == nil && removal.Index > revision {
			report.Removals[id] = signed
		}
	}

	for id, n := range cs.All() {
		if max(n.Created, n.PolicyVersion.Index) > revision {
			report.Networks[id] = n
		}
	}
	for id, s := range cs.Services.All() {
		if max(s.Created, s.Updated) > revision {
			report.Services[id] = s
		}
	}
	for _, leases := range cs.Leases {
		report.AddLeases(leases, revision)
	}

	if cs.Revision > revision && cs.Level >= CatalogLevel {
		settings := NewClusterSettings(cs.Params, cs.Floating, cs.EgressIPs, cs.Nodes, cs.All(), cs.Services.All())
		report.Told = cs.inventory()
		report.Settings = &settings
		report.Checkpoint = cs.Checkpoint
	}
	return report
}

// inventory lists the networks and services in the state.
func (cs *ClusterState) inventory() *Told {
	inventory := &Told{
		Revision: cs.Revision,
		Networks: map[NetworkID]bool{},
		Services: map[ServiceID]bool{},
		Digest:   cs.Digest,
	}

	isManager := cs.Catalog.Len() == 0
	for id := range cs.All() {
		// A node has all services of a network if it is a manager or a participant.
		inventory.Networks[id] = isManager || len(cs.Leases[id]) > 0
	}
	for id := range cs.Services.All() {
		inventory.Services[id] = true
	}
	return inventory
}

// AddLeases adds the leases that are newer than revision.
func (h *Held) AddLeases(leases map[NodeID]Signed, revision uint64) {
	for _, signed := range leases {
		var lease Lease
		if signed.Decode(DomainLease, &lease) == nil && lease.Index > revision {
			h.Leases = append(h.Leases, signed)
		}
	}
}
