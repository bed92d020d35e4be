package state

import (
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
	rotation := t.SigningRotation
	starts := len(c.Seed) > 0
	inProgress := rotation.Since != 0
	if starts == inProgress || c.Since != rotation.Since {
		return ref{}, nil // stale step
	}

	next := t.cluster
	switch {
	case starts: // add the new key
		if len(c.Seed) != ed25519.SeedSize || containsKey(t.Signing, c.Seed) {
			return ref{}, overlay.Errorf(overlay.Invalid,
				"invalid signing key: expected an unused seed of %d bytes", ed25519.SeedSize)
		}
		next.Signing = append(slices.Clip(next.Signing), c.Seed)
		next.Made = t.keyTimes()
		next.Made.Signing = c.Now
		next.SigningRotation = signingRotation{}

	case !rotation.Used: // sign with it
		last := len(t.Signing) - 1
		next.Signing = append([][]byte{t.Signing[last]}, t.Signing[:last]...)
		next.SigningRotation = signingRotation{Used: true, Left: true}

	case rotation.Left: // re-sign a batch of statements
		next.SigningRotation.Left = t.resign(resignBatchSize)

	default: // drop the old key
		next.Signing = t.Signing[:1]
		next.SigningRotation = signingRotation{}
	}

	if len(next.Signing) > 1 {
		next.SigningRotation.Since = index
	}
	if err := next.certify(); err != nil {
		return ref{}, err
	}
	t.setCluster(next)
	t.markChanged(rowKey{kind: keysRow})
	return ref{}, nil
}

// resignBatchSize limits how many statements one command re-signs, because it blocks other
// commands.
const resignBatchSize = 512

// certify rebuilds the ring by certifying each signing key with the CA.
func (c *cluster) certify() error {
	c.Ring = nil
	for _, seed := range c.Signing {
		public := ed25519.NewKeyFromSeed(seed).Public().(ed25519.PublicKey)
		certified, err := overlay.CertifyRingKey(c.CAKey, c.Place, public)
		if err != nil {
			return err
		}
		c.Ring = append(c.Ring, certified)
	}
	return nil
}

// resign re-signs up to limit statements that an old key has signed, and reports whether more may
// remain.
func (t *tables) resign(limit int) (more bool) {
	currentKey := t.Ring[0].ID
	outdated := 0
	// inBatch counts a statement that an old key has signed, and reports whether to re-sign it now.
	inBatch := func(s overlay.Signed) bool {
		if s.Key == currentKey {
			return false
		}
		outdated++
		return outdated <= limit
	}

	for _, id := range sortedKeys(t.removals.rows) {
		if removal := t.removals.rows[id]; inBatch(removal) {
			t.removals.edit()[id] = removal.Resigned(overlay.DomainRemoval, t.signer)
			t.markChanged(rowKey{kind: removalRow, node: id})
		}
	}

	for _, id := range sortedKeys(t.nodes.rows) {
		if row := t.nodes.rows[id]; inBatch(row.Identity) {
			row.Identity = row.Identity.Resigned(overlay.DomainIdentity, t.signer)
			t.nodes.edit()[id] = row
			t.markChanged(rowKey{kind: nodeRow, node: id})
		}
	}

	for _, id := range sortedKeys(t.networks.rows) {
		t.resignLeases(id, inBatch)
	}
	return outdated > limit
}

// resignLeases re-signs the leases of a network that inBatch selects.
func (t *tables) resignLeases(id overlay.NetworkID, inBatch func(overlay.Signed) bool) {
	n := t.networks.rows[id]
	resigned := map[overlay.NodeID]overlay.Signed{}
	for _, node := range sortedKeys(n.leases) {
		if lease := n.leases[node]; inBatch(lease) {
			resigned[node] = lease.Resigned(overlay.DomainLease, t.signer)
			t.markChanged(rowKey{kind: leaseRow, node: node, network: id})
		}
	}
	if len(resigned) == 0 {
		return
	}

	next := *n
	next.leases = cloneNonNil(n.leases)
	maps.Copy(next.leases, resigned)
	t.networks.edit()[id] = &next
}
