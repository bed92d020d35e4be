package overlay

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
)

// Domain separates the kinds of signed statement, so that a signature over one kind cannot be
// reused for another. It is part of the signed data, and also names the format.
type Domain string

const (
	DomainLease      Domain = "lease"       // signed with the cluster's signing key
	DomainIdentity   Domain = "identity"    // signed with the cluster's signing key
	DomainRemoval    Domain = "removal"     // signed with the cluster's signing key
	DomainNodeRecord Domain = "node-record" // signed with the node's key
	DomainRecord     Domain = "record"      // signed with the owner's key
	DomainRelease    Domain = "release"     // signed with the leaseholder's key
	DomainRingKey    Domain = "ring-key"    // signed with the CA's key
	DomainCheckpoint Domain = "checkpoint"  // signed with the cluster's signing key
)

// Range is an inclusive range of format versions.
type Range struct {
	Min int `json:"min"`
	Max int `json:"max"`
}

func (r Range) Has(v int) bool { return r.Min <= v && v <= r.Max }
func (r Range) String() string { return fmt.Sprintf("%d-%d", r.Min, r.Max) }

// Hello announces a peer's version and the versions of each format that it can read.
type Hello struct {
	Version string           `json:"version"` // heddle version, for display
	Reads   map[string]Range `json:"reads"`
}

// Reads returns the versions of each wire and disk format that this build can read.
func Reads() map[string]Range {
	v1 := Range{Min: 1, Max: 1}
	return map[string]Range{
		string(DomainLease):      v1,
		string(DomainIdentity):   v1,
		string(DomainRemoval):    v1,
		string(DomainNodeRecord): v1,
		string(DomainRecord):     v1,
		string(DomainRelease):    v1,
		string(DomainRingKey):    v1,
		string(DomainCheckpoint): v1,

		"command":  v1,
		"snapshot": v1,
		"facts":    v1, // the cluster state
		"api":      v1,
		"join":     v1,
		"gossip":   v1,
		"local":    v1,
		"disk":     v1,
		"backup":   v1,
		"floor":    v1, // Record.Floor; the last release compacts only if its peers list it

		"level": {Min: baseLevel, Max: Level},
	}
}

var readableVersions = Reads() // cached, because CheckVersion runs for every statement and command

// CheckVersion returns an error if this build cannot read version v of the format.
func CheckVersion(format string, v int) error {
	if r := readableVersions[format]; !r.Has(v) {
		return Errorf(Unread,
			"%s version %d is not supported (this build reads %s); upgrade heddle on this node", format, v, r)
	}
	return nil
}

// MaxStatement is the maximum size of a statement's body, in bytes.
const MaxStatement = 16 << 10

// Signed is a statement in wire form. It keeps the exact bytes that were signed, so that relays
// preserve fields that they do not know. Body is a JSON object with its version in "v".
type Signed struct {
	Key  KeyID  `json:"key"`
	Body []byte `json:"body"`
	Sig  []byte `json:"sig"`
}

// KeyID is the first 8 bytes of the SHA-256 of an Ed25519 public key, in hex.
type KeyID string

// KeyIDOf returns the ID of a public key.
func KeyIDOf(pub ed25519.PublicKey) KeyID {
	sum := sha256.Sum256(pub)
	return KeyID(hex.EncodeToString(sum[:8]))
}

// Digest returns the SHA-256 of the statement's body, in hex.
func (s Signed) Digest() string {
	sum := sha256.Sum256(s.Body)
	return hex.EncodeToString(sum[:])
}

func signedBytes(d Domain, body []byte) []byte {
	return append([]byte("heddle "+string(d)+"\n"), body...)
}

// Sign marshals body and signs it with key. Ed25519 is deterministic, so the same statement and key
// produce the same bytes on every node.
func Sign(d Domain, key ed25519.PrivateKey, body any) (Signed, error) {
	b, err := json.Marshal(body)
	if err != nil {
		return Signed{}, Errorf(Internal, "failed to encode %s: %w", d, err)
	}
	if len(b) > MaxStatement {
		return Signed{}, Errorf(Invalid, "%s is too large (%d bytes, at most %d); use fewer labels or names",
			d, len(b), MaxStatement)
	}

	pub := key.Public().(ed25519.PublicKey)
	return Signed{Key: KeyIDOf(pub), Body: b, Sig: ed25519.Sign(key, signedBytes(d, b))}, nil
}

// verify checks the signature and the version, then decodes the body into v.
func (s Signed) verify(d Domain, pub ed25519.PublicKey, v any) error {
	if err := s.checkSignature(d, pub); err != nil {
		return err
	}
	return s.Decode(d, v)
}

func (s Signed) checkSignature(d Domain, pub ed25519.PublicKey) error {
	if len(s.Body) > MaxStatement {
		return Errorf(Invalid, "%s is too large (%d bytes)", d, len(s.Body))
	}
	if len(pub) != ed25519.PublicKeySize || !ed25519.Verify(pub, signedBytes(d, s.Body), s.Sig) {
		return Errorf(Denied, "%s: invalid signature", d)
	}
	return nil
}

// Decode unmarshals the body without checking the signature. Use it only for statements that were
// verified on receipt.
func (s Signed) Decode(d Domain, v any) error {
	var head struct {
		V int `json:"v"`
	}
	if err := json.Unmarshal(s.Body, &head); err != nil {
		return Errorf(Invalid, "%s: %w", d, err)
	}
	if err := CheckVersion(string(d), head.V); err != nil {
		return err
	}

	if err := json.Unmarshal(s.Body, v); err != nil {
		return Errorf(Invalid, "%s: %w", d, err)
	}
	return nil
}

// Place identifies the cluster that a statement belongs to. Its Epoch is always 1; the epoch in
// which a statement was made is encoded in its index (see [EpochOf]).
type Place struct {
	Cluster string `json:"cluster"`
	Epoch   uint64 `json:"epoch"`
}
