package pki

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk"
)

// Identity is this node's identity in the "disk" format. A node has an ID and a key before it joins
// a cluster; Cert and CA are empty until then.
type Identity struct {
	V    int                `json:"v"`
	Node overlay.NodeID     `json:"node"`
	Key  ed25519.PrivateKey `json:"key"`
	overlay.Place
	Cert []byte `json:"cert,omitempty"` // DER
	CA   []byte `json:"ca,omitempty"`   // DER
	// Former links previous CAs to this one; see CA.Next.
	Former [][]byte `json:"former,omitempty"`

	Lock         []byte `json:"lock,omitempty"` // the disk's data key; see DiskLock
	LockRevision uint64 `json:"lockRevision,omitempty"`
	Sealed       []byte `json:"sealed,omitempty"` // the encrypted identity, if autolock is on
}

// NewIdentity generates a node ID and a key pair.
func NewIdentity() (Identity, error) {
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return Identity{}, fmt.Errorf("failed to generate node key: %w", err)
	}
	return Identity{V: 1, Node: overlay.NewID[overlay.NodeID](id), Key: key}, nil
}

// Public returns the node's public key.
func (id Identity) Public() ed25519.PublicKey { return id.Key.Public().(ed25519.PublicKey) }

// Member reports whether the node belongs to a cluster.
func (id Identity) Member() bool { return len(id.Cert) > 0 || id.Locked() }

// Joined returns the identity with the given cluster and certificates, after validating it.
func (id Identity) Joined(p overlay.Place, cert, ca []byte, former ...[]byte) (Identity, error) {
	id.Place, id.Cert, id.CA, id.Former = p, cert, ca, former
	_, err := id.check()
	return id, err
}

// parsedIdentity is an identity with its certificates parsed.
type parsedIdentity struct {
	Identity
	leaf, ca *x509.Certificate
	former   []*x509.Certificate // previous CAs
	subject  Subject
}

// check parses the certificates and verifies that they match the node's ID, key and cluster.
func (id Identity) check() (*parsedIdentity, error) {
	parsed := &parsedIdentity{Identity: id}
	if id.Locked() && overlay.ValidID(string(id.Node)) {
		return parsed, nil
	}
	if len(id.Key) != ed25519.PrivateKeySize || !overlay.ValidID(string(id.Node)) {
		return nil, overlay.Errorf(overlay.Internal, "node identity has no valid ID or key")
	}
	if !id.Member() {
		return parsed, nil
	}

	var err error
	if parsed.ca, err = parseCA(id.CA); err != nil {
		return nil, err
	}
	parsed.former = previousCAs(parsed.ca, parseAll(id.Former))

	if parsed.leaf, err = x509.ParseCertificate(id.Cert); err != nil {
		return nil, overlay.Errorf(overlay.Internal, "failed to parse node certificate: %w", err)
	}

	var pub ed25519.PublicKey
	if parsed.subject, pub, err = verify(parsed.leaf, parsed.ca); err != nil {
		return nil, err
	}
	matches := parsed.subject.Node == id.Node && parsed.subject.Cluster == id.Cluster && pub.Equal(id.Public())
	if !matches {
		return nil, overlay.Errorf(overlay.Denied, "the node's certificate is for another node, key or cluster")
	}
	return parsed, nil
}

// Subject returns the subject of the node's certificate, or zero if the node is not in a cluster.
func (id Identity) Subject() Subject {
	parsed, err := id.check()
	if err != nil {
		return Subject{}
	}
	return parsed.subject
}

// LoadIdentity reads an identity file. It returns fs.ErrNotExist if the file is missing, and
// rejects a file that other users can access.
func LoadIdentity(path string) (Identity, error) {
	file, err := os.Open(path)
	if err != nil {
		return Identity{}, fmt.Errorf("failed to open node identity: %w", err)
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return Identity{}, fmt.Errorf("failed to open node identity: %w", err)
	}
	if info.Mode().Perm()&0o077 != 0 {
		return Identity{}, overlay.Errorf(overlay.Denied,
			"%s contains a private key but has mode %04o; run `chmod 600 %s`, and if others could have read it, run `heddle leave` and join again",
			path, info.Mode().Perm(), path)
	}

	b, err := io.ReadAll(file)
	if err != nil {
		return Identity{}, fmt.Errorf("failed to read node identity: %w", err)
	}
	id, err := ParseIdentity(b)
	if err != nil {
		return Identity{}, fmt.Errorf("%s: %w", path, err)
	}
	return id, nil
}

// ParseIdentity parses the contents of an identity file. It returns disk.ErrCorrupt if they are
// corrupt.
func ParseIdentity(b []byte) (id Identity, err error) {
	if err := json.Unmarshal(b, &id); err != nil {
		return Identity{}, fmt.Errorf("%w and cannot be parsed: %w", disk.ErrCorrupt, err)
	}
	if err := overlay.CheckVersion("disk", id.V); err != nil {
		return Identity{}, err
	}
	if _, err := id.check(); err != nil {
		return Identity{}, fmt.Errorf("%w: %w", disk.ErrCorrupt, err)
	}
	return id, nil
}

// Issued returns the start of the certificate's validity, or zero if the node is not in a cluster.
func (id Identity) Issued() time.Time {
	parsed, err := id.check()
	if err != nil || parsed.leaf == nil {
		return time.Time{}
	}
	return parsed.leaf.NotBefore
}

// Equal reports whether two identities are the same.
func (id Identity) Equal(other Identity) bool {
	return id.Node == other.Node && id.Key.Equal(other.Key) && id.Place == other.Place &&
		bytes.Equal(id.Cert, other.Cert) && bytes.Equal(id.CA, other.CA) &&
		slices.EqualFunc(id.Former, other.Former, bytes.Equal) &&
		bytes.Equal(id.Lock, other.Lock) && bytes.Equal(id.Sealed, other.Sealed)
}

// Save atomically and durably writes the identity to a file with mode 0600.
func (id Identity) Save(path string) error {
	b, err := json.Marshal(id)
	if err != nil {
		return fmt.Errorf("failed to encode node identity: %w", err)
	}
	if err := disk.WriteFile(path, bytes.NewReader(b)); err != nil {
		return fmt.Errorf("failed to save node identity: %w", err)
	}
	return nil
}
