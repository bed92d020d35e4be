package gossip

import (
	"cmp"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
)

// bulkSize is how many records of a batch are worth a look at what is held already.
const bulkSize = 16

// records are what nodes say of their endpoints, in the networks that this node follows, and who
// takes part in each.
type records struct {
	self      overlay.NodeID
	trust     func() overlay.Trust
	nodes     *directory
	counters  *counters
	revisions *revisions
	check     checker
	bulk      sync.Mutex // one large batch at a time is checked

	mu       sync.Mutex
	table    *table.Table
	follows  map[overlay.NetworkID]map[overlay.NodeID]bool // participants of the networks followed
	named    map[overlay.NetworkID]bool                    // those that SetParticipants named last
	managers map[overlay.NodeID]bool
	leases   map[overlay.NetworkID]overlay.Signed  // this node's own
	stated   map[overlay.NetworkID]overlay.Version // of its own records, as others hold them
}

func newRecords(c Config, nodes *directory, counters *counters, revisions *revisions) *records {
	return &records{
		self: c.Self, trust: c.Trust, nodes: nodes, counters: counters, revisions: revisions,
		table:    table.New(),
		follows:  map[overlay.NetworkID]map[overlay.NodeID]bool{},
		managers: map[overlay.NodeID]bool{},
		leases:   map[overlay.NetworkID]overlay.Signed{},
		stated:   map[overlay.NetworkID]overlay.Version{},
	}
}

// SetParticipants says who has a lease in the networks that this node follows, and which
// nodes are managers: they follow all networks. Records of a network that is not named any more
// are forgotten; a manager may have records before the facts that name their network.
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
	for id := range r.follows {
		_, still := networks[id]
		early := r.managers[r.self] && !r.named[id]
		if !still && !early {
			delete(r.follows, id)
			delete(r.leases, id)
			r.table.DropNetwork(id)
		}
	}
	r.named = map[overlay.NetworkID]bool{}
	for id := range networks {
		r.named[id] = true
	}
}

// follow follows a network, in which these nodes take part beside those that are known to. The
// caller holds mu.
func (r *records) follow(network overlay.NetworkID, nodes ...overlay.NodeID) {
	if r.follows[network] == nil {
		r.follows[network] = map[overlay.NodeID]bool{}
	}
	for _, id := range nodes {
		r.follows[network][id] = true
	}
}

// Claims are the endpoints of a network that stand.
func (r *records) Claims(id overlay.NetworkID) []*overlay.Claim {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.table.Live(id)
}

// Stated is the highest version of this node's own records of which it heard from another before it
// said anything of that version itself. Where it is above what the disk knew at the start, the disk
// was set back.
func (r *records) Stated(id overlay.NetworkID) overlay.Version {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stated[id]
}

// Skip notes that this node says nothing more under the versions from one to another, of one
// incarnation: others need not wait for what was never said.
func (r *records) Skip(id overlay.NetworkID, from, to overlay.Version) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.table.Skip(id, r.self, from, to)
}

// setLease notes this node's own lease in a network.
func (r *records) setLease(network overlay.NetworkID, lease overlay.Signed) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.leases[network] = lease
}

// audience are the nodes that learn of a network's endpoints.
func (r *records) audience(network overlay.NetworkID) map[overlay.NodeID]bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.audienceOf(network)
}

// audienceOf is audience for who holds mu.
func (r *records) audienceOf(network overlay.NetworkID) map[overlay.NodeID]bool {
	all := maps.Clone(r.follows[network])
	if all == nil {
		all = map[overlay.NodeID]bool{}
	}
	maps.Copy(all, r.managers)
	delete(all, r.self)
	r.nodes.dropRemoved(all)
	return all
}

// sources are sets of nodes, of each of which one should be asked now and then: for each network
// its audience, and those of whom others alone have told this node.
func (r *records) sources() (sets []map[overlay.NodeID]bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.follows {
		unsure := map[overlay.NodeID]bool{}
		for _, owner := range r.table.Unsure(id) {
			unsure[owner] = true
		}
		sets = append(sets, r.audienceOf(id), unsure)
	}
	return sets
}

// state checks records of this node's own and takes them in, or none of them if one is of an
// endpoint more than others take in.
func (r *records) state(
	network overlay.NetworkID, signed []overlay.Signed, lease overlay.Signed,
) ([]overlay.Claim, error) {
	trust := r.trust()
	lease = trust.CurrentLease(lease, network, r.self)
	l := r.check.lease(trust, lease)
	if l.err != nil {
		return nil, l.err
	}
	claims, errs := make([]overlay.Claim, len(signed)), make([]error, len(signed))
	inParts(len(signed), func(from, to int) {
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
		if err := r.table.Room(c); err != nil && !c.Record.Deleted {
			return nil, err
		}
	}
	r.leases[network] = lease
	for _, c := range claims {
		if r.table.Merge(c) && r.table.Contested(c) {
			r.revisions.markChanged() // another's claim to the address does not stand any more
		}
	}
	return claims, nil
}

// merge takes in the records of a push or an exchange. from is who has proven to send them; a
// packet proves nothing. late says that the managers have signed some by a key of which this node
// has not heard yet.
func (r *records) merge(from overlay.NodeID, parts []part) (late bool) {
	trust := r.trust()
	for _, p := range parts {
		for _, b := range p.Batches {
			r.mergeBatch(from, p.Network, b)
			late = late || slices.ContainsFunc(b.Leases, func(s overlay.Signed) bool {
				return !trust.Signs(s)
			})
		}
	}
	return late
}

// mergeBatch checks the records of a batch. What does not pass is counted and changes nothing.
// A batch with a refused record does not move the mark past it. After a cut two exchanges often
// bring the same: of many records, those that the first has brought are not checked again.
func (r *records) mergeBatch(from overlay.NodeID, network overlay.NetworkID, b batch) {
	if len(b.Leases) > len(b.Records) {
		r.counters.refused("record", from, overlay.Errorf(overlay.Invalid,
			"%d leases for %d records", len(b.Leases), len(b.Records)))
		return
	}
	if len(b.Records) >= bulkSize {
		r.bulk.Lock()
		defer r.bulk.Unlock()
		b.Records = r.unknown(network, b)
	}
	claims, errs := r.check.records(r.trust(), b)
	in, whole := table.Batch{Owner: b.Owner, UpTo: b.UpTo, Claims: claims[:0]}, true
	for i, c := range claims {
		err := errs[i]
		if err == nil && (c.Record.Network != network || c.Record.Owner != b.Owner) {
			err = overlay.Errorf(overlay.Denied, "record: not of its batch's network and owner")
		}
		if err != nil {
			r.counters.refused("record", from, err)
			whole = false
			continue
		}
		in.Claims = append(in.Claims, c)
	}
	if !whole {
		in.UpTo = overlay.Version{}
	}
	if err := r.mergeClaims(from, network, in); err != nil {
		r.counters.refused("record", from, err)
	}
}

// unknown are the records of a batch, not checked yet, that may bring something new.
func (r *records) unknown(network overlay.NetworkID, b batch) (out []record) {
	for i, s := range b.Records {
		var said struct { // what is looked at of an overlay.Record
			Endpoint    overlay.EndpointID `json:"endpoint"`
			Incarnation uint64             `json:"incarnation"`
			Number      uint64             `json:"number"`
		}
		err := json.Unmarshal(s.Body, &said)
		v := overlay.Version{Incarnation: said.Incarnation, Number: said.Number}
		r.mu.Lock()
		held := r.table.Holds(network, b.Owner, said.Endpoint, v)
		newest := r.table.Newest(network, b.Owner)
		r.mu.Unlock()
		if v.Compare(newest) > 0 { // so are those that follow, which need not be read twice
			return append(out, b.Records[i:]...)
		}
		if err != nil || !held {
			out = append(out, s)
		}
	}
	return out
}

// mergeClaims takes checked claims into the table, if this node follows the network. An error says
// for what there was no room.
func (r *records) mergeClaims(from overlay.NodeID, network overlay.NetworkID, b table.Batch) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.nodes.isRemoved(b.Owner) {
		return nil
	}
	if r.follows[network] == nil {
		if !r.managers[r.self] || len(b.Claims) == 0 {
			r.counters.add("records refused: network not followed", len(b.Claims))
			return nil
		}
		r.follow(network)
	}
	if b.Owner == r.self {
		r.hearOfSelf(network, b.Claims)
		return nil
	}
	if len(b.Claims) > 0 {
		r.follow(network, b.Owner) // its lease passed the check: it takes part
	}
	r.counters.add("records accepted", len(b.Claims))
	changed, err := r.table.MergeBatch(network, from, b)
	if changed {
		r.revisions.markChanged()
	}
	return err
}

// hearOfSelf notes what others hold of this node's own records: by what it has signed, since beside
// that anybody may say anything. The caller holds mu.
func (r *records) hearOfSelf(network overlay.NetworkID, own []overlay.Claim) {
	var newest overlay.Version
	for _, c := range own {
		if v := c.Record.Version(); v.Compare(newest) > 0 {
			newest = v
		}
	}
	if newest.Compare(r.stated[network]) > 0 &&
		newest.Compare(r.table.Newest(network, r.self)) > 0 {
		r.stated[network] = newest
		r.revisions.markChanged() // this node has forgotten what it said, unless it has just begun
	}
}

// dropOwner forgets what a removed node has said.
func (r *records) dropOwner(id overlay.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.table.DropOwner(id) {
		r.revisions.markChanged()
	}
}

// digests say what this node holds of the networks that it shares with another.
func (r *records) digests(with overlay.NodeID) (parts []part) {
	trust := r.trust()
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, ids := range r.follows {
		if ids[with] || r.managers[with] || r.managers[r.self] {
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

// missing are the records that another node lacks, by what it says it holds, as far
// as there is room.
func (r *records) missing(to overlay.NodeID, theirs []part) (parts []part, more bool) {
	trust := r.trust()
	r.mu.Lock()
	defer r.mu.Unlock()
	room := maxGive
	for _, p := range theirs {
		if r.follows[p.Network] == nil || !(r.follows[p.Network][to] || r.managers[to]) {
			continue // not ours to tell, or not for it
		}
		q := part{Network: p.Network}
		missing := r.table.Missing(p.Network, p.Digest)
		// What is refused comes again and again: it must not always take the room.
		rand.Shuffle(len(missing),
			func(i, j int) { missing[i], missing[j] = missing[j], missing[i] })
		for _, b := range missing {
			if b.Owner == to && b.UpTo.Compare(p.Digest[to]) <= 0 {
				continue
			}
			b, whole := cutBatch(b, &room)
			if more = more || !whole; b.Owner != "" {
				q.Batches = append(q.Batches, encodeBatch(b, trust))
			}
		}
		parts = append(parts, q)
	}
	return parts, more
}

// learnParticipants takes note of the networks in which a node proves by its lease
// that it takes part.
func (r *records) learnParticipants(from overlay.NodeID, parts []part) {
	trust := r.trust()
	for _, p := range parts {
		if p.Lease == nil {
			continue
		}
		l := r.check.lease(trust, *p.Lease)
		err := l.err
		if err == nil && (l.Network != p.Network || l.Node != from) {
			err = overlay.Errorf(overlay.Denied,
				"lease: not of the network that it is given for, or not of who gives it")
		}
		if err != nil {
			r.counters.refused("lease", from, err)
			continue
		}
		r.mu.Lock()
		if r.follows[p.Network] != nil || r.managers[r.self] {
			r.follow(p.Network, from)
		}
		r.mu.Unlock()
	}
}
