package overlay

import (
	"crypto/ed25519"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"unicode"
)

// RingKey is the public key of a cluster signing key, with its certificate from the CA.
type RingKey struct {
	ID     KeyID             `json:"id"`
	Public ed25519.PublicKey `json:"public"`
	Cert   Signed            `json:"cert"` // a RingKeyBody signed by the CA
}

// RingKeyBody is the statement with which the CA certifies a signing key.
type RingKeyBody struct {
	V int `json:"v"`
	Place
	Public ed25519.PublicKey `json:"public"`
}

// Trust holds the keys and membership against which a node verifies signed statements. It is
// immutable.
type Trust struct {
	Place
	CA      ed25519.PublicKey
	Ring    []RingKey
	Removed map[NodeID]bool
	Nodes   map[NodeID]Node // shared with the cluster state; do not modify
	Leases  map[NetworkID]map[NodeID]Signed
}

// CertifyRingKey certifies a signing key with the CA's key.
func CertifyRingKey(ca ed25519.PrivateKey, p Place, pub ed25519.PublicKey) (RingKey, error) {
	s, err := Sign(DomainRingKey, ca, RingKeyBody{V: 1, Place: p, Public: pub})
	return RingKey{ID: KeyIDOf(pub), Public: pub, Cert: s}, err
}

// CheckRing verifies that the CA has certified every signing key for this cluster.
func (t Trust) CheckRing() error {
	for _, key := range t.Ring {
		var body RingKeyBody
		if err := key.Cert.verify(DomainRingKey, t.CA, &body); err != nil {
			return err
		}
		if body.Place != t.Place || !body.Public.Equal(key.Public) || KeyIDOf(key.Public) != key.ID {
			return Errorf(Denied, "signing key %s is not certified for this cluster", key.ID)
		}
	}
	return nil
}

// verifyManagerSigned verifies a statement signed by the managers, and decodes it into v.
func (t Trust) verifyManagerSigned(d Domain, s Signed, v any) error {
	i := t.signer(s)
	if i < 0 {
		return Errorf(Denied, "%s: unknown signing key %q", d, s.Key)
	}
	return s.verify(d, t.Ring[i].Public, v)
}

// Signs reports whether the statement names one of the cluster's signing keys. It does not check
// the signature.
func (t Trust) Signs(s Signed) bool { return t.signer(s) >= 0 }

// signer returns the index in Ring of the key that the statement names, or -1.
func (t Trust) signer(s Signed) int {
	return slices.IndexFunc(t.Ring, func(k RingKey) bool { return k.ID == s.Key })
}

// CurrentLease returns the version of a node's lease that should be relayed. That is s, unless the
// cluster state has the lease re-signed with another key, because the key that signed s may be
// retired before the receiver verifies it.
func (t Trust) CurrentLease(s Signed, network NetworkID, node NodeID) Signed {
	current, ok := t.Leases[network][node]
	switch {
	case !ok || current.Key == s.Key:
		return s
	case !t.Signs(s):
		return current
	}

	var given, stored Lease
	decoded := s.Decode(DomainLease, &given) == nil && current.Decode(DomainLease, &stored) == nil
	if decoded && given.Index > stored.Index { // the cluster state is behind s
		return s
	}
	return current
}

// CurrentNode returns s with the identity from the cluster state, which may have been re-signed
// with a newer key.
func (t Trust) CurrentNode(s SignedNode, node NodeID) SignedNode {
	if row := t.Nodes[node]; row.Identity.Body != nil {
		s.Identity = row.Identity
	}
	return s
}

// Resigned returns the same statement signed with another key.
func (s Signed) Resigned(d Domain, key ed25519.PrivateKey) Signed {
	pub := key.Public().(ed25519.PublicKey)
	return Signed{Key: KeyIDOf(pub), Body: s.Body, Sig: ed25519.Sign(key, signedBytes(d, s.Body))}
}

func (t Trust) checkCluster(d Domain, p Place) error {
	if p != t.Place {
		return Errorf(Denied, "%s: belongs to cluster %s epoch %d, not to this cluster (%s epoch %d)", d,
			shorten(p.Cluster), p.Epoch, shorten(t.Cluster), t.Epoch)
	}
	return nil
}

func (t Trust) checkNotRemoved(d Domain, n NodeID) error {
	if t.Removed[n] {
		return Errorf(Denied, "%s: node %s was removed from the cluster", d, n.Short())
	}
	return nil
}

// CheckLease verifies the managers' signature on a lease, and that its node has not been removed.
func (t Trust) CheckLease(s Signed) (Lease, error) {
	var l Lease
	if err := t.verifyManagerSigned(DomainLease, s, &l); err != nil {
		return Lease{}, err
	}
	if err := t.checkCluster(DomainLease, l.Place); err != nil {
		return Lease{}, err
	}
	if len(l.Key) != ed25519.PublicKeySize {
		return Lease{}, Errorf(Invalid, "lease: missing node key")
	}
	return l, t.checkNotRemoved(DomainLease, l.Node)
}

// CheckRecord verifies an endpoint record against the lease that accompanies it. It checks the
// owner's signature, and that the lease covers every address. For a tombstone, the lease only
// supplies the owner's key. No other statement is needed, so records can be verified in any order.
func (t Trust) CheckRecord(rec, lease Signed) (Claim, error) {
	l, err := t.CheckLease(lease)
	if err != nil {
		return Claim{}, err
	}
	return t.CheckRecordUnder(rec, lease, l)
}

// CheckRecordUnder is CheckRecord for a lease that CheckLease has already verified.
func (t Trust) CheckRecordUnder(rec, lease Signed, l Lease) (Claim, error) {
	if err := rec.checkSignature(DomainRecord, l.Key); err != nil {
		return Claim{}, err
	}
	return t.claim(rec, lease, l)
}

// CheckRecordsUnder calls CheckRecordUnder for each record. The claims and errors are in the order
// of the records.
func (t Trust) CheckRecordsUnder(records []Signed, lease Signed, l Lease) ([]Claim, []error) {
	claims := make([]Claim, len(records))
	errs := make([]error, len(records))
	for i, rec := range records {
		claims[i], errs[i] = t.CheckRecordUnder(rec, lease, l)
	}
	return claims, errs
}

// CheckOwnRecord is CheckRecordUnder for a record that this node signed. It skips signature
// verification and only checks that the record names the lease's key.
func (t Trust) CheckOwnRecord(rec, lease Signed, l Lease) (Claim, error) {
	if rec.Key != KeyIDOf(l.Key) {
		return Claim{}, Errorf(Denied, "record: not signed with the lease's node key")
	}
	return t.claim(rec, lease, l)
}

// claim checks everything about a record except its signature.
func (t Trust) claim(rec, lease Signed, l Lease) (Claim, error) {
	var r Record
	if json.Unmarshal(rec.Body, &r) != nil { // Decode parses twice, so use it only for the error
		return Claim{}, rec.Decode(DomainRecord, &r)
	}
	if err := CheckVersion(string(DomainRecord), r.V); err != nil {
		return Claim{}, err
	}

	if err := t.checkCluster(DomainRecord, r.Place); err != nil {
		return Claim{}, err
	}
	if r.Owner != l.Node || r.Network != l.Network {
		return Claim{}, Errorf(Denied, "record: node or network does not match the lease")
	}
	if err := r.validate(); err != nil {
		return Claim{}, err
	}
	if err := t.checkNotRemoved(DomainRecord, r.Owner); err != nil {
		return Claim{}, err
	}

	claim := Claim{Record: r.JoinNames(), Signed: rec, Lease: lease}
	for _, ip := range r.IPs {
		i, ok := l.Granted(ip)
		if !ok {
			return Claim{}, Errorf(Denied, "record: address %s is outside the lease of node %s", ip,
				r.Owner.Short())
		}
		claim.Granted = append(claim.Granted, i)
	}
	return claim, nil
}

// CheckRelease verifies a release against the key of the node that holds the lease.
func (t Trust) CheckRelease(s Signed, node NodeID, key ed25519.PublicKey) (Release, error) {
	var r Release
	if err := s.verify(DomainRelease, key, &r); err != nil {
		return Release{}, err
	}
	if err := t.checkCluster(DomainRelease, r.Place); err != nil {
		return Release{}, err
	}
	if r.Node != node {
		return Release{}, Errorf(Denied, "release: node does not match the lease")
	}

	for _, g := range r.Grants {
		if !g.isValid() {
			return Release{}, Errorf(Invalid, "release: invalid address range %s-%s", g.First, g.Last)
		}
	}
	return r, nil
}

// Limits on records from other nodes. They exceed anything that a build produces. MaxStatement
// limits the total size.
const (
	maxHealth  = 512            // bytes of an endpoint's health, which is shown to users
	maxNames   = 2 * MaxAliases // names per endpoint
	maxFormats = 64             // entries in Hello.Reads
	maxVersion = 128            // bytes of Hello.Version
)

func (r Record) validate() error {
	nameCount := len(r.Names) + len(r.LongNames) + len(r.Wildcards)
	validMAC := r.MAC.IsZero() || r.MAC.IsUnicast()
	switch {
	case !ValidID(string(r.Endpoint)) || !ValidID(string(r.Network)) || !ValidID(string(r.Owner)):
		return Errorf(Invalid, "record: malformed ID")
	case r.Number == 0 || r.Incarnation == 0:
		return Errorf(Invalid, "record: missing number or incarnation")
	case r.Floor >= r.Number:
		return Errorf(Invalid, "record: floor is not below the record's number")
	case r.Deleted && (len(r.IPs) > 0 || nameCount > 0):
		return Errorf(Invalid, "record: tombstone has addresses or names")
	case !r.Deleted && (!validMAC || len(r.IPs) == 0):
		return Errorf(Invalid, "record: MAC is not unicast, or there is no address")
	case !r.Deleted && ValidateName("workload", r.Workload) != nil:
		return Errorf(Invalid, "record: malformed workload name")
	case ValidateTags(r.Tags) != nil:
		return Errorf(Invalid, "record: malformed tags")
	case len(r.Health) > maxHealth || strings.ContainsFunc(r.Health, unicode.IsControl):
		return Errorf(Invalid, "record: malformed health")
	case nameCount > maxNames:
		return Errorf(Invalid, "record: an endpoint of node %s has %d names; at most %d are allowed",
			r.Owner.Short(), nameCount, maxNames)
	}

	for i, ip := range r.IPs {
		if slices.Contains(r.IPs[:i], ip) {
			return Errorf(Invalid, "record: duplicate address %s", ip)
		}
	}

	for _, n := range r.Names {
		if ValidateName("workload", n) != nil {
			return Errorf(Invalid, "record: malformed name %.64q", n)
		}
	}
	for _, n := range slices.Concat(r.LongNames, r.Wildcards) {
		if validateWorkloadAlias(n) != nil {
			return Errorf(Invalid, "record: malformed name %.64q", n)
		}
	}
	return nil
}

// CheckIdentity verifies the managers' statement of a node's key.
func (t Trust) CheckIdentity(s Signed) (Identity, error) {
	var id Identity
	if err := t.verifyManagerSigned(DomainIdentity, s, &id); err != nil {
		return Identity{}, err
	}
	if err := t.checkCluster(DomainIdentity, id.Place); err != nil {
		return Identity{}, err
	}

	if len(id.Key) != ed25519.PublicKeySize || !ValidID(string(id.Node)) {
		return Identity{}, Errorf(Invalid, "identity: malformed key or node ID")
	}
	return id, t.checkNotRemoved(DomainIdentity, id.Node)
}

// CheckNode verifies a node record against the identity that accompanies it.
func (t Trust) CheckNode(s SignedNode) (NodeRecord, Identity, error) {
	id, err := t.CheckIdentity(s.Identity)
	if err != nil {
		return NodeRecord{}, Identity{}, err
	}

	var r NodeRecord
	if err := s.Record.verify(DomainNodeRecord, id.Key, &r); err != nil {
		return NodeRecord{}, Identity{}, err
	}
	if err := t.checkCluster(DomainNodeRecord, r.Place); err != nil {
		return NodeRecord{}, Identity{}, err
	}
	if r.Node != id.Node || r.Number == 0 || !r.DataPath().IsValid() {
		return NodeRecord{}, Identity{}, Errorf(Invalid,
			"node record: node does not match the identity, or the number or data-path address is missing")
	}
	return r, id, r.validate()
}

// maxHostLength is the length of the longest DNS name, in bytes (RFC 1035, section 2.3.4).
const maxHostLength = 253

func (r NodeRecord) validate() error {
	switch {
	case r.Name != "" && ValidateName("node", r.Name) != nil:
		return Errorf(Invalid, "node record: node %s has a malformed name %.64q", r.Node.Short(), r.Name)
	case len(r.Routes) > MaxRoutes:
		return Errorf(Invalid, "node record: node %s has %d routes; at most %d are allowed",
			r.Node.Short(), len(r.Routes), MaxRoutes)
	case len(r.Addrs) > MaxAddrs || len(r.Host) > maxHostLength:
		return Errorf(Invalid,
			"node record: node %s has %d further addresses and a %d-byte host name; the limits are %d and %d",
			r.Node.Short(), len(r.Addrs), len(r.Host), MaxAddrs, maxHostLength)
	case len(r.Hello.Reads) > maxFormats || len(r.Hello.Version) > maxVersion:
		return Errorf(Invalid,
			"node record: node %s lists %d formats and a %d-byte version; the limits are %d and %d",
			r.Node.Short(), len(r.Hello.Reads), len(r.Hello.Version), maxFormats, maxVersion)
	}

	broadcast := netip.AddrFrom4([4]byte{255, 255, 255, 255})
	for _, a := range []netip.Addr{r.Gossip.Addr(), r.Control.Addr(), r.DataPath4, r.DataPath6} {
		if a.IsMulticast() || a.IsUnspecified() || a == broadcast {
			return Errorf(Invalid, "node record: node %s advertises %s, which is not a unicast address",
				r.Node.Short(), a)
		}
	}
	return nil
}

// CheckRemoval verifies the managers' statement that a node was removed.
func (t Trust) CheckRemoval(s Signed) (Removal, error) {
	var r Removal
	if err := t.verifyManagerSigned(DomainRemoval, s, &r); err != nil {
		return Removal{}, err
	}
	return r, t.checkCluster(DomainRemoval, r.Place)
}
