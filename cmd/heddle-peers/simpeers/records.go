package simpeers

import (
	"encoding/json"
	"slices"

	"github.com/heddle-net/heddle/gossip"
	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
)

// maxRecordBytes is a daemon's limit for the endpoint records in one frame.
const maxRecordBytes = 1 << 20

// merge stores the records in a daemon's frame to a peer. sender is empty unless it is authenticated.
func (s *Peers) merge(p *peer, f gossip.Frame, sender overlay.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, signed := range f.Nodes {
		var r overlay.NodeRecord
		if json.Unmarshal(signed.Record.Body, &r) == nil && r.Number > s.nodes[r.Node].number {
			s.nodes[r.Node] = nodeEntry{signed: signed, number: r.Number}
		}
	}

	for _, part := range f.Networks {
		if part.Lease != nil {
			s.proven[participant{part.Network, f.From}] = true
		}
		for _, b := range part.Batches {
			batch := table.Batch{Owner: b.Owner, UpTo: b.UpTo}
			for _, signed := range b.Records {
				var r overlay.Record
				if json.Unmarshal(signed.Body, &r) == nil {
					batch.Claims = append(batch.Claims, overlay.Claim{Record: r})
					s.noteReceiver(r.Workload, p)
				}
			}
			_, _ = s.records.MergeBatch(part.Network, sender, batch) // the owner enforces the same limits
		}
	}
}

// noteReceiver records that a peer has received a workload's record. The caller must hold mu.
func (s *Peers) noteReceiver(workload string, p *peer) {
	if s.receivers[workload] == nil {
		s.receivers[workload] = map[overlay.NodeID]bool{}
	}
	s.receivers[workload][p.Node] = true
}

// checksum answers a daemon's request for a checksum, as gossip.Node does.
func (s *Peers) checksum(p *peer, query gossip.Frame) (sum uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	salt, pair, all := query.ID, []overlay.NodeID{p.Node, query.From}, query.Compare == gossip.ScopeAll

	for _, id := range pair {
		sum += table.MixText(salt, string(s.nodes[id].signed.Record.Sig))
	}
	if all {
		for id, n := range s.nodes {
			sum += table.Mix(table.MixText(salt, id), n.number)
		}
	}
	if p.network == "" || !s.follows(p.network, query.From) {
		return sum | 1
	}

	seed := table.MixText(salt, p.network)
	sum += seed
	for _, id := range pair {
		sum += s.records.OwnerChecksum(p.network, id, seed)
	}
	if all {
		sum += s.records.Checksum(p.network, p.Node, query.From, seed)
	}
	return sum | 1
}

// missing answers an ask with the peer's digests and the records that the daemon lacks.
func (s *Peers) missing(p *peer, ask gossip.Frame) gossip.Frame {
	s.mu.Lock()
	defer s.mu.Unlock()
	give := gossip.Frame{Kind: gossip.KindGive, From: p.Node, Hello: &hello, NodeNumbers: map[overlay.NodeID]uint64{}}
	for id, n := range s.nodes {
		give.NodeNumbers[id] = n.number
		if n.number > ask.NodeNumbers[id] {
			give.Nodes = append(give.Nodes, n.signed)
		}
	}

	i := slices.IndexFunc(ask.Networks, func(theirs gossip.Part) bool { return theirs.Network == p.network })
	if i < 0 {
		return give
	}
	part := gossip.Part{Network: p.network, Digest: s.records.Digest(p.network, ask.From)}
	budget := maxRecordBytes
	for _, owner := range s.all {
		batch := owner.batchAfter(ask.Networks[i].Digest[owner.Node].Number)
		if owner.network != p.network || len(batch.Records) == 0 {
			continue
		}
		if budget <= 0 {
			give.More = true
			break
		}
		budget -= wireSize(batch)
		part.Batches = append(part.Batches, batch)
		s.served[ask.From] += len(batch.Records)
	}
	give.Networks = []gossip.Part{part}
	return give
}

// batchAfter returns the peer's records whose numbers are above a mark. The caller must hold mu.
func (p *peer) batchAfter(mark uint64) gossip.Batch {
	b := gossip.Batch{
		Owner: p.Node, UpTo: overlay.Version{Incarnation: 1, Number: p.number}, Leases: []overlay.Signed{p.lease},
	}
	for i := range p.claims {
		if c := &p.claims[i]; c.Record.Number > mark {
			b.Records = append(b.Records, gossip.Record{Signed: c.Signed})
		}
	}
	return b
}

// wireSize estimates the size of a batch in a frame.
func wireSize(b gossip.Batch) (size int) {
	const signatureAndKeys = 256
	for _, r := range b.Records {
		size += 4*len(r.Body)/3 + signatureAndKeys
	}
	return size
}
