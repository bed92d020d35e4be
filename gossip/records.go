package gossip

import (
	"maps"
	"sync"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
)

// bulkSize is the size from which batches are verified one at a time, so that a second copy of a
// batch is recognized as known.
const bulkSize = 16

// records holds the endpoint records and participants of the networks that this node follows.
type records struct {
	self      overlay.NodeID
	trust     func() overlay.Trust
	admits    func(overlay.NetworkID, overlay.NodeID) bool // see Config.Admits
	nodes     *directory
	counters  *counters
	revisions *revisions
	verifier  verifier
	following chan struct{} // see Following
	bulkMu    sync.Mutex    // serializes the verification of large batches

	mu            sync.Mutex
	table         *table.Table
	participants  map[overlay.NetworkID]map[overlay.NodeID]bool // participants of each followed network
	listed        map[overlay.NetworkID]bool                    // networks in the last SetParticipants call
	managers      map[overlay.NodeID]bool
	leases        map[overlay.NetworkID]overlay.Signed  // this node's leases
	priorVersions map[overlay.NetworkID]overlay.Version // see PriorVersion
	resumed       map[overlay.NetworkID]overlay.Version // see takeUnsent
	// syncStarts holds, for each network whose Sync has not succeeded yet, the backlog time of the first
	// attempt.
	syncStarts map[overlay.NetworkID]uint64
	// complete holds the nodes that have sent all of their own records, of which there may be none.
	complete map[overlay.NetworkID]map[overlay.NodeID]bool
}

func newRecords(c Config, nodes *directory, counters *counters, revisions *revisions) *records {
	return &records{
		self:          c.Self,
		trust:         c.Trust,
		admits:        c.Admits,
		nodes:         nodes,
		counters:      counters,
		revisions:     revisions,
		following:     make(chan struct{}),
		resumed:       map[overlay.NetworkID]overlay.Version{},
		table:         table.New(),
		complete:      map[overlay.NetworkID]map[overlay.NodeID]bool{},
		participants:  map[overlay.NetworkID]map[overlay.NodeID]bool{},
		managers:      map[overlay.NodeID]bool{},
		leases:        map[overlay.NetworkID]overlay.Signed{},
		priorVersions: map[overlay.NetworkID]overlay.Version{},
		syncStarts:    map[overlay.NetworkID]uint64{},
	}
}

// SetParticipants sets the leaseholders of the networks that this node follows, and the managers,
// which follow all networks. It drops the records of networks that are no longer listed. A manager
// keeps records that arrive before their network is first listed.
func (r *records) SetParticipants(
	networks map[overlay.NetworkID][]overlay.NodeID, managers []overlay.NodeID,
) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.managers = map[overlay.NodeID]bool{}
	for _, id := range managers {
		r.managers[id] = true
	}
	for id, nodes := range networks {
		r.follow(id, nodes...)
	}

	for id := range r.participants {
		_, present := networks[id]
		awaitsListing := r.managers[r.self] && !r.listed[id]
		if !present && !awaitsListing {
			r.unfollow(id)
		}
	}

	if r.listed == nil {
		close(r.following)
	}
	r.listed = map[overlay.NetworkID]bool{}
	for id := range networks {
		r.listed[id] = true
	}
}

// unlisted returns the networks that the last call of SetParticipants omitted. It returns none before the
// first call, because a starting node catches up anyway.
func (r *records) unlisted(networks map[overlay.NetworkID][]overlay.NodeID) (ids []overlay.NetworkID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range networks {
		if r.listed != nil && !r.listed[id] {
			ids = append(ids, id)
		}
	}
	return ids
}

// follow starts following a network and adds the nodes to its participants. The caller must hold
// mu.
func (r *records) follow(network overlay.NetworkID, nodes ...overlay.NodeID) {
	if r.participants[network] == nil {
		r.participants[network] = map[overlay.NodeID]bool{}
	}
	for _, id := range nodes {
		r.participants[network][id] = true
	}
}

// unfollow drops all state of a network. The caller must hold mu.
func (r *records) unfollow(network overlay.NetworkID) {
	delete(r.participants, network)
	delete(r.leases, network)
	delete(r.syncStarts, network)
	delete(r.complete, network)
	delete(r.resumed, network)
	r.table.DropNetwork(network)
	r.verifier.dropNetwork(network)
}

// Claims returns the live endpoints of a network.
func (r *records) Claims(id overlay.NetworkID) []*overlay.Claim {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.table.Live(id)
}

// Tombstone returns the record that has deleted an owner's endpoint, or nil if this node has none.
func (r *records) Tombstone(network overlay.NetworkID, owner overlay.NodeID, id overlay.EndpointID) *overlay.Record {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.table.Tombstone(network, owner, id)
}

// Knows reports whether this node has an owner's records in a network without gaps, as of some
// point in time. If not, the absence of an endpoint from Claims means nothing.
func (r *records) Knows(network overlay.NetworkID, owner overlay.NodeID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.complete[network][owner] {
		return true
	}
	upTo := r.table.UpTo(network, owner)
	return upTo.Number > 0 && upTo == r.table.Newest(network, owner)
}

// markComplete records that an owner has sent all of its records in a network.
func (r *records) markComplete(network overlay.NetworkID, owner overlay.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.participants[network] == nil {
		return
	}
	if r.complete[network] == nil {
		r.complete[network] = map[overlay.NodeID]bool{}
	}
	r.complete[network][owner] = true
}

// PriorVersion returns the highest version of this node's own records that it received from a peer
// before it had published that version itself. If that is higher than the version stored at startup,
// the disk was rolled back.
func (r *records) PriorVersion(id overlay.NetworkID) overlay.Version {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.priorVersions[id]
}

// Skip records that this node will never publish the versions in the range from..to of one
// incarnation, so that peers do not wait for them.
func (r *records) Skip(id overlay.NetworkID, from, to overlay.Version) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.table.Skip(id, r.self, from, to)
}

// beginSync stores this node's lease in a network. It returns the time of the first attempt since
// the last endSync, reading the clock if this is the first.
func (r *records) beginSync(network overlay.NetworkID, lease overlay.Signed, now func() uint64) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.leases[network] = lease
	if r.syncStarts[network] == 0 {
		r.syncStarts[network] = now()
	}
	return r.syncStarts[network]
}

// syncingLease returns this node's lease in one of the networks whose Sync has not succeeded yet, or
// nil. Peers may not know yet that it participates there.
func (r *records) syncingLease() []part {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.syncStarts {
		if lease, ok := r.leases[id]; ok {
			return []part{{Network: id, Lease: &lease}}
		}
	}
	return nil
}

// endSync records that a Sync has succeeded.
func (r *records) endSync(network overlay.NetworkID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.syncStarts, network)
}

// isManager reports whether this node is a manager.
func (r *records) isManager() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.managers[r.self]
}

// isParticipant reports whether a node has a lease in a network.
func (r *records) isParticipant(network overlay.NetworkID, id overlay.NodeID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.participants[network][id]
}

// audience returns the peers that receive a network's endpoint records.
func (r *records) audience(network overlay.NetworkID) map[overlay.NodeID]bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.audienceLocked(network)
}

// audienceLocked is audience for callers that hold mu.
func (r *records) audienceLocked(network overlay.NetworkID) map[overlay.NodeID]bool {
	audience := maps.Clone(r.participants[network])
	if audience == nil {
		audience = map[overlay.NodeID]bool{}
	}
	maps.DeleteFunc(audience, func(id overlay.NodeID, _ bool) bool { return !r.inAudience(network, id) })
	maps.Copy(audience, r.managers)
	delete(audience, r.self)
	r.nodes.dropRemoved(audience)
	return audience
}

// inAudience reports whether a node receives a network's records. A lease stays valid after a policy
// has excluded its holder, so it is not sufficient. The caller must hold mu.
func (r *records) inAudience(network overlay.NetworkID, id overlay.NodeID) bool {
	if r.managers[id] {
		return true
	}
	return r.participants[network][id] && (r.admits == nil || r.admits(network, id))
}

// sources returns sets of nodes, from each of which one should be picked for anti-entropy. Each
// network has two: its audience, and the owners whose completeness only relays have vouched for.
func (r *records) sources() (sets []map[overlay.NodeID]bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.participants {
		unconfirmed := map[overlay.NodeID]bool{}
		for _, owner := range r.table.Unconfirmed(id) {
			unconfirmed[owner] = true
		}
		sets = append(sets, r.audienceLocked(id), unconfirmed)
	}
	return sets
}

// dropOwner deletes the records of a removed node.
func (r *records) dropOwner(id overlay.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.table.DropOwner(id) {
		r.revisions.markChanged()
	}
}

// learnParticipants adds a peer to the networks for which it presents a valid lease.
func (r *records) learnParticipants(from overlay.NodeID, parts []part) {
	trust := r.trust()
	for _, p := range parts {
		r.mu.Lock()
		known := r.participants[p.Network][from]
		r.mu.Unlock()
		if p.Lease == nil || known {
			continue
		}

		lease := r.verifier.lease(trust, *p.Lease)
		err := lease.err
		if err == nil && (lease.Network != p.Network || lease.Node != from) {
			err = overlay.Errorf(overlay.Denied, "lease: network or node does not match the frame")
		}
		if err != nil {
			r.counters.refused("lease", from, err)
			continue
		}

		r.mu.Lock()
		if r.participants[p.Network] != nil || r.managers[r.self] {
			r.follow(p.Network, from)
		}
		r.mu.Unlock()
	}
}
