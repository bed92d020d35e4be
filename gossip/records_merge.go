package gossip

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
)

// addOwn validates and stores this node's own records. It stores none of them if one would exceed
// the limits that peers enforce.
func (r *records) addOwn(
	network overlay.NetworkID, signed []overlay.Signed, lease overlay.Signed,
) ([]overlay.Claim, error) {
	trust := r.trust()
	lease = trust.CurrentLease(lease, network, r.self)
	verified := r.verifier.lease(trust, lease)
	if verified.err != nil {
		return nil, verified.err
	}

	claims, errs := make([]overlay.Claim, len(signed)), make([]error, len(signed))
	inChunks(len(signed), func(from, to int) {
		for i := from; i < to; i++ {
			claims[i], errs[i] = trust.CheckOwnRecord(signed[i], lease, verified.Lease)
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
	hasUnknownKey := func(lease overlay.Signed) bool { return !trust.Signs(lease) }
	for _, p := range parts {
		for _, b := range p.Batches {
			r.mergeBatch(from, p.Network, b)
			unknownKey = unknownKey || slices.ContainsFunc(b.Leases, hasUnknownKey)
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
		r.bulkMu.Lock()
		defer r.bulkMu.Unlock()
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
func (r *records) verify(network overlay.NetworkID, b batch) (valid table.Batch, rejected []error) {
	b.Records = r.possiblyNew(network, b)
	if len(b.Records) == 0 {
		b.Leases = nil
	}
	claims, errs := r.verifier.records(r.trust(), b)

	valid = table.Batch{Owner: b.Owner, UpTo: b.UpTo, Claims: claims[:0]}
	for i, c := range claims {
		err := errs[i]
		if err == nil && (c.Record.Network != network || c.Record.Owner != b.Owner) {
			err = overlay.Errorf(overlay.Denied, "record: network or owner does not match the batch")
		}
		if err != nil {
			rejected = append(rejected, err)
			valid.UpTo = overlay.Version{}
			continue
		}
		valid.Claims = append(valid.Claims, c)
	}
	return valid, rejected
}

// possiblyNew returns the records of an unverified batch that may be new.
func (r *records) possiblyNew(network overlay.NetworkID, b batch) (fresh []record) {
	for i, s := range b.Records {
		var head struct { // the fields of overlay.Record that are needed here
			Endpoint    overlay.EndpointID `json:"endpoint"`
			Incarnation uint64             `json:"incarnation"`
			Number      uint64             `json:"number"`
		}
		err := json.Unmarshal(s.Body, &head)
		version := overlay.Version{Incarnation: head.Incarnation, Number: head.Number}

		r.mu.Lock()
		stored := r.table.Holds(network, b.Owner, head.Endpoint, version)
		newest := r.table.Newest(network, b.Owner)
		r.mu.Unlock()

		if version.Compare(newest) > 0 { // the rest are newer too, so avoid parsing them twice
			return append(fresh, b.Records[i:]...)
		}
		if err != nil || !stored {
			fresh = append(fresh, s)
		}
	}
	return fresh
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
	upTo, mark := r.table.UpTo(network, b.Owner), r.table.Mark(network, b.Owner)
	changed, err := r.table.MergeBatch(network, from, b)

	saved := change{network: network, Batch: b}
	saved.UpTo = r.table.UpTo(network, b.Owner)
	ownerConfirmed := from == b.Owner && b.UpTo.Compare(mark) > 0
	if ownerConfirmed {
		saved.confirmed = r.table.Confirmation(network, b.Owner)
	}
	if changed || ownerConfirmed || saved.UpTo != upTo {
		r.nodes.journal.add(saved)
	}
	if changed {
		r.revisions.markChanged()
	}
	return err
}

// observeOwn notes which of this node's own records peers hold. It relies only on signed records,
// because anything else could be spoofed. The caller must hold mu.
func (r *records) observeOwn(network overlay.NetworkID, own []overlay.Claim) {
	var newest overlay.Version
	for _, c := range own {
		if v := c.Record.Version(); v.Compare(newest) > 0 {
			newest = v
		}
	}

	if newest.Compare(r.priorVersions[network]) > 0 && newest.Compare(r.table.Newest(network, r.self)) > 0 {
		r.priorVersions[network] = newest
		r.revisions.markChanged() // this node has lost records, unless it has just started
	}
}
