package gossip

import (
	"cmp"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/internal/wake"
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
	journal   *recordJournal
	check     verifier
	bulk      sync.Mutex // serializes the verification of large batches

	mu           sync.Mutex
	table        *table.Table
	participants map[overlay.NetworkID]map[overlay.NodeID]bool // participants of each followed network
	listed       map[overlay.NetworkID]bool                    // networks in the last SetParticipants call
	managers     map[overlay.NodeID]bool
	leases       map[overlay.NetworkID]overlay.Signed  // this node's leases
	stated       map[overlay.NetworkID]overlay.Version // see PriorVersion
	// syncs holds, for each network whose Sync has not succeeded yet, the backlog time of the first
	// attempt.
	syncs map[overlay.NetworkID]uint64
	// heard holds the nodes that have sent all of their own records, of which there may be none.
	heard map[overlay.NetworkID]map[overlay.NodeID]bool
}

func newRecords(c Config, nodes *directory, counters *counters, revisions *revisions) *records {
	return &records{
		self: c.Self, trust: c.Trust, admits: c.Admits, nodes: nodes, counters: counters, revisions: revisions,
		journal:      &recordJournal{path: c.Journal, log: c.Log, changed: wake.New()},
		table:        table.New(),
		heard:        map[overlay.NetworkID]map[overlay.NodeID]bool{},
		participants: map[overlay.NetworkID]map[overlay.NodeID]bool{},
		managers:     map[overlay.NodeID]bool{},
		leases:       map[overlay.NetworkID]overlay.Signed{},
		stated:       map[overlay.NetworkID]overlay.Version{},
		syncs:        map[overlay.NetworkID]uint64{},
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
		early := r.managers[r.self] && !r.listed[id]
		if !present && !early {
			delete(r.participants, id)
			delete(r.leases, id)
			delete(r.syncs, id)
			delete(r.heard, id)
			r.table.DropNetwork(id)
			r.check.dropNetwork(id)
		}
	}
	r.listed = map[overlay.NetworkID]bool{}
	for id := range networks {
		r.listed[id] = true
	}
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

// Claims returns the live endpoints of a network.
func (r *records) Claims(id overlay.NetworkID) []*overlay.Claim {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.table.Live(id)
}

// Knows reports whether this node has an owner's records in a network without gaps, as of some
// point in time. If not, the absence of an endpoint from Claims means nothing.
func (r *records) Knows(network overlay.NetworkID, owner overlay.NodeID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	upTo := r.table.UpTo(network, owner)
	return r.heard[network][owner] || upTo.Number > 0 && upTo == r.table.Newest(network, owner)
}

// markHeard records that an owner has sent all of its records in a network.
func (r *records) markHeard(network overlay.NetworkID, owner overlay.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.participants[network] == nil {
		return
	}
	if r.heard[network] == nil {
		r.heard[network] = map[overlay.NodeID]bool{}
	}
	r.heard[network][owner] = true
}

// PriorVersion returns the highest version of this node's own records that it received from a peer before
// it had published that version itself. If that is higher than the version stored at startup, the
// disk was rolled back.
func (r *records) PriorVersion(id overlay.NetworkID) overlay.Version {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stated[id]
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
	if r.syncs[network] == 0 {
		r.syncs[network] = now()
	}
	return r.syncs[network]
}

// syncingLease returns this node's lease in one of the networks whose Sync has not succeeded yet, or
// nil. Peers may not know yet that it participates there.
func (r *records) syncingLease() []part {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.syncs {
		if l, ok := r.leases[id]; ok {
			return []part{{Network: id, Lease: &l}}
		}
	}
	return nil
}

// endSync records that a Sync has succeeded.
func (r *records) endSync(network overlay.NetworkID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.syncs, network)
}

// isManager reports whether this node is a manager.
func (r *records) isManager() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.managers[r.self]
}

// audience returns the peers that receive a network's endpoint records.
func (r *records) audience(network overlay.NetworkID) map[overlay.NodeID]bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.audienceLocked(network)
}

// audienceLocked is audience for callers that hold mu.
func (r *records) audienceLocked(network overlay.NetworkID) map[overlay.NodeID]bool {
	all := maps.Clone(r.participants[network])
	if all == nil {
		all = map[overlay.NodeID]bool{}
	}
	maps.DeleteFunc(all, func(id overlay.NodeID, _ bool) bool { return !r.inAudience(network, id) })
	maps.Copy(all, r.managers)
	delete(all, r.self)
	r.nodes.dropRemoved(all)
	return all
}

// inAudience reports whether a node receives a network's records. A lease stays valid after a policy
// has excluded its holder, so it is not sufficient. The caller must hold mu.
func (r *records) inAudience(network overlay.NetworkID, id overlay.NodeID) bool {
	return r.managers[id] || r.participants[network][id] && (r.admits == nil || r.admits(network, id))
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

// addOwn validates and stores this node's own records. It stores none of them if one would exceed
// the limits that peers enforce.
func (r *records) addOwn(
	network overlay.NetworkID, signed []overlay.Signed, lease overlay.Signed,
) ([]overlay.Claim, error) {
	trust := r.trust()
	lease = trust.CurrentLease(lease, network, r.self)
	l := r.check.lease(trust, lease)
	if l.err != nil {
		return nil, l.err
	}
	claims, errs := make([]overlay.Claim, len(signed)), make([]error, len(signed))
	inChunks(len(signed), func(from, to int) {
		for i := from; i < to; i++ {
			claims[i], errs[i] = trust.CheckOwnRecord(signed[i], lease, l.Lease)
		}
	})
	if err := cmp.Or(errs...); err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range claims {
		if err := r.table.CheckOwnLimits(c); err != nil && !c.Record.Deleted {
			return nil, err
		}
	}
	r.leases[network] = lease
	for _, c := range claims {
		if r.table.Merge(c) && r.table.Contested(c) {
			r.revisions.markChanged() // another owner's claim to the address is superseded
		}
	}
	return claims, nil
}

// merge merges the records of a push or an exchange. from is the authenticated sender, or empty for
// a packet. unknownKey reports whether any lease was signed with a key that this node does not know
// yet.
func (r *records) merge(from overlay.NodeID, parts []part) (unknownKey bool) {
	trust := r.trust()
	for _, p := range parts {
		for _, b := range p.Batches {
			r.mergeBatch(from, p.Network, b)
			unknownKey = unknownKey || slices.ContainsFunc(b.Leases, func(s overlay.Signed) bool {
				return !trust.Signs(s)
			})
		}
	}
	return unknownKey
}

// mergeBatch verifies and merges the records of a batch. Invalid records are counted and ignored,
// and keep the batch's UpTo from advancing the mark. Retried pushes and concurrent exchanges
// deliver the same records, so known records are not verified again.
func (r *records) mergeBatch(from overlay.NodeID, network overlay.NetworkID, b batch) {
	if len(b.Leases) > len(b.Records) {
		r.counters.refused("record", from, overlay.Errorf(overlay.Invalid,
			"%d leases for %d records", len(b.Leases), len(b.Records)))
		return
	}
	if len(b.Records) >= bulkSize {
		r.bulk.Lock()
		defer r.bulk.Unlock()
	}
	verified, rejected := r.verify(network, b)
	for _, err := range rejected {
		r.counters.refused("record", from, err)
	}
	if err := r.mergeClaims(from, network, verified); err != nil {
		r.counters.refused("record", from, err)
	}
}

// verify returns the valid records of a batch that may be new, and an error for each invalid one.
func (r *records) verify(network overlay.NetworkID, b batch) (in table.Batch, rejected []error) {
	if b.Records = r.unknown(network, b); len(b.Records) == 0 {
		b.Leases = nil
	}
	claims, errs := r.check.records(r.trust(), b)

	in = table.Batch{Owner: b.Owner, UpTo: b.UpTo, Claims: claims[:0]}
	for i, c := range claims {
		err := errs[i]
		if err == nil && (c.Record.Network != network || c.Record.Owner != b.Owner) {
			err = overlay.Errorf(overlay.Denied, "record: network or owner does not match the batch")
		}
		if err != nil {
			rejected, in.UpTo = append(rejected, err), overlay.Version{}
			continue
		}
		in.Claims = append(in.Claims, c)
	}
	return in, rejected
}

// unknown returns the records of an unverified batch that may be new.
func (r *records) unknown(network overlay.NetworkID, b batch) (out []record) {
	for i, s := range b.Records {
		var head struct { // the fields of overlay.Record that are needed here
			Endpoint    overlay.EndpointID `json:"endpoint"`
			Incarnation uint64             `json:"incarnation"`
			Number      uint64             `json:"number"`
		}
		err := json.Unmarshal(s.Body, &head)
		v := overlay.Version{Incarnation: head.Incarnation, Number: head.Number}
		r.mu.Lock()
		held := r.table.Holds(network, b.Owner, head.Endpoint, v)
		newest := r.table.Newest(network, b.Owner)
		r.mu.Unlock()
		if v.Compare(newest) > 0 { // the rest are newer too, so avoid parsing them twice
			return append(out, b.Records[i:]...)
		}
		if err != nil || !held {
			out = append(out, s)
		}
	}
	return out
}

// mergeClaims merges verified claims into the table, if this node follows the network. It returns
// an error if a limit was exceeded.
func (r *records) mergeClaims(from overlay.NodeID, network overlay.NetworkID, b table.Batch) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.nodes.isRemoved(b.Owner) {
		return nil
	}
	if r.participants[network] == nil {
		if !r.managers[r.self] || len(b.Claims) == 0 {
			r.counters.add("records refused: network not followed", len(b.Claims))
			return nil
		}
		r.follow(network)
	}
	if b.Owner == r.self {
		r.observeOwn(network, b.Claims)
		return nil
	}
	if len(b.Claims) > 0 {
		r.follow(network, b.Owner) // its lease is valid, so it is a participant
	}
	r.counters.add("records accepted", len(b.Claims))
	before := r.table.UpTo(network, b.Owner)
	changed, err := r.table.MergeBatch(network, from, b)
	if b.UpTo = r.table.UpTo(network, b.Owner); changed || b.UpTo != before {
		r.journal.add(change{network, b})
	}
	if changed {
		r.revisions.markChanged()
	}
	return err
}

// observeOwn notes which of this node's own records peers hold. It relies only on signed records,
// because anything else could be forged. The caller must hold mu.
func (r *records) observeOwn(network overlay.NetworkID, own []overlay.Claim) {
	var newest overlay.Version
	for _, c := range own {
		if v := c.Record.Version(); v.Compare(newest) > 0 {
			newest = v
		}
	}
	if newest.Compare(r.stated[network]) > 0 &&
		newest.Compare(r.table.Newest(network, r.self)) > 0 {
		r.stated[network] = newest
		r.revisions.markChanged() // this node has lost records, unless it has just started
	}
}

// dropOwner deletes the records of a removed node.
func (r *records) dropOwner(id overlay.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.table.DropOwner(id) {
		r.revisions.markChanged()
	}
}

// digests returns this node's digests for the networks that it shares with a peer.
func (r *records) digests(with overlay.NodeID) (parts []part) {
	trust := r.trust()
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.participants {
		if r.inAudience(id, with) || r.managers[r.self] {
			p := part{Network: id, Digest: r.table.Digest(id, with)}
			if l, ok := r.leases[id]; ok {
				l = trust.CurrentLease(l, id, r.self)
				p.Lease = &l
			}
			parts = append(parts, p)
		}
	}
	return parts
}

// checksum summarizes the networks whose audience includes both this node and a peer. It covers the
// records of the two nodes or, if all is set, the digests of all owners.
func (r *records) checksum(with overlay.NodeID, all bool, salt uint64) (sum uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.participants {
		if !r.inAudience(id, with) || !r.inAudience(id, r.self) {
			continue
		}
		seed := table.MixText(salt, id)
		sum += seed + r.table.OwnerChecksum(id, r.self, seed) + r.table.OwnerChecksum(id, with, seed)
		if all {
			sum += r.table.Checksum(id, r.self, with, seed)
		}
	}
	return sum
}

// missing returns the records that a peer lacks according to its digests, up to the size limit.
func (r *records) missing(to overlay.NodeID, theirs []part) (parts []part, more bool) {
	trust := r.trust()
	r.mu.Lock()
	defer r.mu.Unlock()
	budget := maxRecordBytes
	for _, p := range theirs {
		if r.participants[p.Network] == nil || !r.inAudience(p.Network, to) {
			continue // not followed here, or the peer is not in its audience
		}
		q := part{Network: p.Network}
		missing := r.table.Missing(p.Network, p.Digest)
		// Rejected records are requested again and again. Shuffle, so that they cannot starve the
		// rest.
		rand.Shuffle(len(missing),
			func(i, j int) { missing[i], missing[j] = missing[j], missing[i] })
		for _, b := range missing {
			if b.Owner == to && b.UpTo.Compare(p.Digest[to]) <= 0 {
				continue
			}
			b, complete := truncateBatch(b, &budget)
			if more = more || !complete; b.Owner != "" {
				q.Batches = append(q.Batches, encodeBatch(b, trust))
			}
		}
		parts = append(parts, q)
	}
	return parts, more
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
		l := r.check.lease(trust, *p.Lease)
		err := l.err
		if err == nil && (l.Network != p.Network || l.Node != from) {
			err = overlay.Errorf(overlay.Denied,
				"lease: network or node does not match the frame")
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
