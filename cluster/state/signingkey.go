package state

import (
	"bytes"
	"crypto/ed25519"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// signingRotation tracks the rotation of the signing key. The zero value means that none is in
// progress.
type signingRotation struct {
	Since uint64 `json:"since"` // index of the last step
	Used  bool   `json:"used"`  // the new key signs and is first; otherwise it is last
	Left  bool   `json:"left"`  // statements signed by the old key remain
}

// RotateSigningKey rotates the signing key in steps: add the new key, sign with it, re-sign
// existing statements, and drop the old key. Apply returns a [KeysResult].
type RotateSigningKey struct {
	Seed  []byte `json:"seed,omitempty"`  // starts a rotation unless one is in progress
	Now   int64  `json:"now,omitempty"`   // Unix seconds; set with Seed
	Since uint64 `json:"since,omitempty"` // KeyStep.Since; continues the rotation
}

func (c RotateSigningKey) apply(t *tables, index uint64) (ref, error) {
	next, r := t.cluster, t.SigningRotation
	switch {
	case (len(c.Seed) > 0) != (r.Since == 0) || c.Since != r.Since:
		return ref{}, nil // stale step
	case len(c.Seed) > 0:
		same := func(k []byte) bool { return bytes.Equal(k, c.Seed) }
		if len(c.Seed) != ed25519.SeedSize || slices.ContainsFunc(t.Signing, same) {
			return ref{}, overlay.Errorf(overlay.Invalid,
				"invalid signing key: expected an unused seed of %d bytes", ed25519.SeedSize)
		}
		next.Signing = append(slices.Clip(next.Signing), c.Seed)
		next.Made = t.keyTimes()
		next.Made.Signing = c.Now
		next.SigningRotation = signingRotation{}
	case !r.Used:
		last := len(t.Signing) - 1
		next.Signing = append([][]byte{t.Signing[last]}, t.Signing[:last]...)
		next.SigningRotation = signingRotation{Used: true, Left: true}
	case r.Left:
		next.SigningRotation.Left = t.resign(resignBatchSize)
	default:
		next.Signing, next.SigningRotation = t.Signing[:1], signingRotation{}
	}
	if len(next.Signing) > 1 {
		next.SigningRotation.Since = index
	}
	if err := next.certify(); err != nil {
		return ref{}, err
	}
	t.setCluster(next)
	t.changed(key{table: tKeys})
	return ref{}, nil
}

// resignBatchSize limits how many statements one command re-signs, because it blocks other
// commands.
const resignBatchSize = 512

// certify rebuilds the ring by certifying each signing key with the CA.
func (c *cluster) certify() error {
	c.Ring = nil
	for _, seed := range c.Signing {
		k, err := overlay.CertifyRingKey(c.CAKey, c.Place,
			ed25519.NewKeyFromSeed(seed).Public().(ed25519.PublicKey))
		if err != nil {
			return err
		}
		c.Ring = append(c.Ring, k)
	}
	return nil
}

// resign re-signs up to limit statements that an old key has signed, and reports whether more may
// remain.
func (t *tables) resign(limit int) (more bool) {
	by := t.Ring[0].ID
	old := func(s overlay.Signed) bool {
		if s.Key != by {
			limit--
		}
		return s.Key != by && limit >= 0
	}
	for _, id := range slices.Sorted(maps.Keys(t.removals.m)) {
		if s := t.removals.m[id]; old(s) {
			t.removals.edit()[id] = s.Resigned(overlay.DomainRemoval, t.signer)
			t.changed(key{table: tRemoval, node: id})
		}
	}
	for _, id := range slices.Sorted(maps.Keys(t.nodes.m)) {
		if row := t.nodes.m[id]; old(row.Identity) {
			row.Identity = row.Identity.Resigned(overlay.DomainIdentity, t.signer)
			t.nodes.edit()[id] = row
			t.changed(key{table: tNode, node: id})
		}
	}
	for _, id := range slices.Sorted(maps.Keys(t.networks.m)) {
		n, leases := t.networks.m[id], map[overlay.NodeID]overlay.Signed{}
		for _, node := range slices.Sorted(maps.Keys(n.leases)) {
			if s := n.leases[node]; old(s) {
				leases[node] = s.Resigned(overlay.DomainLease, t.signer)
				t.changed(key{table: tLease, node: node, network: id})
			}
		}
		if len(leases) > 0 {
			next := *n
			next.leases = cloneNonNil(n.leases)
			maps.Copy(next.leases, leases)
			t.networks.edit()[id] = &next
		}
	}
	return limit < 0
}
