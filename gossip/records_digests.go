package gossip

import (
	"math/rand/v2"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
)

// digests returns this node's digests for the networks that it shares with a peer.
func (r *records) digests(peer overlay.NodeID) (parts []part) {
	trust := r.trust()
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.participants {
		if !r.inAudience(id, peer) && !r.managers[r.self] {
			continue
		}

		p := part{Network: id, Digest: r.table.Digest(id, peer)}
		if lease, ok := r.leases[id]; ok {
			lease = trust.CurrentLease(lease, id, r.self)
			p.Lease = &lease
		}
		parts = append(parts, p)
	}
	return parts
}

// checksum summarizes the networks whose audience includes both this node and a peer. It covers the
// records of the two nodes or, if all is set, the digests of all owners.
func (r *records) checksum(peer overlay.NodeID, all bool, salt uint64) (sum uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.participants {
		if !r.inAudience(id, peer) || !r.inAudience(id, r.self) {
			continue
		}
		seed := table.MixText(salt, id)
		sum += seed + r.table.OwnerChecksum(id, r.self, seed) + r.table.OwnerChecksum(id, peer, seed)
		if all {
			sum += r.table.Checksum(id, r.self, peer, seed)
		}
	}
	return sum
}

// hasGaps reports whether this node may lack some of a peer's own records, in a network that they share.
func (r *records) hasGaps(peer overlay.NodeID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.participants {
		isShared := r.inAudience(id, peer) && r.inAudience(id, r.self)
		if isShared && r.table.UpTo(id, peer).Number < r.table.Newest(id, peer).Number {
			return true
		}
	}
	return false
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

		// Rejected records are requested again and again. Shuffle, so that they cannot starve the
		// rest.
		missing := r.table.Missing(p.Network, p.Digest)
		rand.Shuffle(len(missing), func(i, j int) { missing[i], missing[j] = missing[j], missing[i] })

		reply := part{Network: p.Network}
		for _, b := range missing {
			if b.Owner == to && b.UpTo.Compare(p.Digest[to]) <= 0 {
				continue
			}
			b, complete := truncateBatch(b, &budget)
			more = more || !complete
			if b.Owner != "" { // at least one record fits
				reply.Batches = append(reply.Batches, encodeBatch(b, trust))
			}
		}
		parts = append(parts, reply)
	}
	return parts, more
}
