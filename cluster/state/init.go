package state

import (
	"crypto/ed25519"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Limits on the fields of Init.
const (
	maxClusterID   = 64 // bytes
	maxInitialKeys = 8  // of each kind
)

// Init creates the cluster. It is the first command in the log and succeeds only once. The caller
// generates the keys and the CA certificate. Apply returns a [NodeResult].
type Init struct {
	overlay.Place
	Level       int                `json:"level,omitempty"` // initial feature level; 0 means 1
	Params      overlay.Params     `json:"params"`
	CA          []byte             `json:"ca"`          // the CA's certificate, DER
	CAKey       ed25519.PrivateKey `json:"caKey"`       // its private key, 64 bytes
	SigningKeys [][]byte           `json:"signingKeys"` // seeds, 32 bytes each; the first signs
	GossipKeys  [][]byte           `json:"gossipKeys"`  // 32 bytes each; the first encrypts
	Node        NewNode            `json:"node"`        // the first manager
}

func (c Init) apply(t *tables, index uint64) (ref, error) {
	if t.Cluster != "" {
		return ref{}, overlay.Errorf(overlay.Exists,
			"this node is already in cluster %s; run `heddle leave` before `heddle init`", t.Cluster)
	}
	if err := c.validate(); err != nil {
		return ref{}, err
	}

	next := cluster{
		Place:      c.Place,
		Params:     c.Params,
		CA:         c.CA,
		CAKey:      c.CAKey,
		Signing:    c.SigningKeys,
		GossipKeys: c.GossipKeys,
		NextNumber: 1,
		NextVNI:    overlay.MinVNI,
	}
	if err := next.certify(); err != nil {
		return ref{}, err
	}

	// addNode signs with the cluster's key, so the key is set first and removed again on failure.
	previous := t.cluster
	t.setCluster(next)
	if err := t.addNode(c.Node, overlay.Manager, "", index); err != nil {
		t.setCluster(previous)
		return ref{}, err
	}

	t.level = max(firstLevel, c.Level)
	t.markChanged(rowKey{kind: keysRow}, rowKey{kind: levelRow})
	return ref{Node: c.Node.ID}, nil
}

func (c Init) validate() error {
	if c.Cluster == "" || len(c.Cluster) > maxClusterID || c.Epoch == 0 {
		return overlay.Errorf(overlay.Invalid,
			"cannot create the cluster: invalid cluster ID %.64q or epoch %d", c.Cluster, c.Epoch)
	}

	if err := checkCA(c.CA, c.CAKey); err != nil {
		return overlay.Errorf(overlay.Invalid, "cannot create the cluster: %w", err)
	}
	if len(c.SigningKeys) > maxInitialKeys || !validKeys(c.SigningKeys, ed25519.SeedSize) {
		return overlay.Errorf(overlay.Invalid,
			"cannot create the cluster: expected 1 to 8 signing keys of %d bytes", ed25519.SeedSize)
	}
	if len(c.GossipKeys) > maxInitialKeys || !validKeys(c.GossipKeys, GossipKeySize) {
		return overlay.Errorf(overlay.Invalid,
			"cannot create the cluster: expected 1 to 8 gossip keys of %d bytes", GossipKeySize)
	}

	if c.Level < 0 || c.Level > Level {
		return overlay.Errorf(overlay.Invalid, "cannot create the cluster: feature level %d is unknown", c.Level)
	}
	if c.Params.DataPathPort == 0 {
		return overlay.Errorf(overlay.Invalid, "cannot create the cluster: the data path port is missing; use 4789")
	}
	if err := checkTransit(c.Params); err != nil {
		return err
	}
	return checkPools(c.Params)
}

// publicKeyOf returns the public key of k, or nil if k is malformed.
func publicKeyOf(k ed25519.PrivateKey) ed25519.PublicKey {
	if len(k) != ed25519.PrivateKeySize || !k.Equal(ed25519.NewKeyFromSeed(k.Seed())) {
		return nil
	}
	return k.Public().(ed25519.PublicKey)
}

// validKeys reports whether there is at least one key, and all have the given size.
func validKeys(keys [][]byte, size int) bool {
	return len(keys) > 0 && !slices.ContainsFunc(keys, func(k []byte) bool { return len(k) != size })
}
