package pki

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"math/big"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	caLifetime   = 20 * 365 * 24 * time.Hour
	certLifetime = 90 * 24 * time.Hour

	// Skew is the clock difference that is tolerated when certificate dates are checked.
	Skew = time.Hour
)

// Subject is the identity that a node certificate asserts.
type Subject struct {
	overlay.Place
	Node     overlay.NodeID
	Role     overlay.Role
	Revision uint64        // cluster state revision at signing
	Key      overlay.KeyID // the node's key; Sign derives it from the public key

	// Outdated means that the certificate is not trusted unless the cluster state confirms it: a
	// previous CA signed it, or it belongs to a dialed manager and is outside its validity period.
	Outdated bool
}

func (s Subject) uri() *url.URL {
	query := url.Values{
		"epoch": {strconv.FormatUint(s.Epoch, 10)},
		"rev":   {strconv.FormatUint(s.Revision, 10)},
	}
	return &url.URL{
		Scheme:   "heddle",
		Host:     s.Cluster,
		Path:     "/" + string(s.Role) + "/" + string(s.Node),
		RawQuery: query.Encode(),
	}
}

// SubjectOf parses the subject of a certificate. It does not verify the signature.
func SubjectOf(cert *x509.Certificate) (Subject, error) {
	if len(cert.URIs) != 1 || cert.URIs[0].Scheme != "heddle" {
		return Subject{}, overlay.Errorf(overlay.Denied, "not a heddle node certificate")
	}

	uri := cert.URIs[0]
	roleText, node, _ := strings.Cut(strings.TrimPrefix(uri.Path, "/"), "/")
	role := overlay.Role(roleText)
	query := uri.Query()
	epoch, epochErr := strconv.ParseUint(query.Get("epoch"), 10, 64)
	revision, revisionErr := strconv.ParseUint(query.Get("rev"), 10, 64)

	validRole := role == overlay.Manager || role == overlay.Worker
	if epochErr != nil || revisionErr != nil || uri.Host == "" || !overlay.ValidID(node) || !validRole {
		return Subject{}, overlay.Errorf(overlay.Denied, "malformed certificate subject %q", uri)
	}

	pub, _ := cert.PublicKey.(ed25519.PublicKey)
	return Subject{
		Place:    overlay.Place{Cluster: uri.Host, Epoch: epoch},
		Node:     overlay.NodeID(node),
		Role:     role,
		Revision: revision,
		Key:      overlay.KeyIDOf(pub),
	}, nil
}

// CA is a cluster's certificate authority.
type CA struct {
	Cert *x509.Certificate
	Key  ed25519.PrivateKey
}

// NewCA creates a cluster's self-signed CA, valid for 20 years.
func NewCA(cluster string, now time.Time) (CA, error) {
	pub, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return CA{}, fmt.Errorf("failed to generate CA key: %w", err)
	}

	template := caTemplate(cluster, now)
	der, err := x509.CreateCertificate(rand.Reader, template, template, pub, key)
	if err != nil {
		return CA{}, fmt.Errorf("failed to create CA certificate: %w", err)
	}
	return LoadCA(der, key)
}

// caTemplate returns the template for a CA certificate.
func caTemplate(cluster string, now time.Time) *x509.Certificate {
	return &x509.Certificate{
		SerialNumber:          randomSerial(),
		Subject:               pkix.Name{CommonName: "heddle " + cluster},
		NotBefore:             now.Add(-Skew),
		NotAfter:              now.Add(caLifetime),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
}

// LoadCA returns the CA with the given certificate and key.
func LoadCA(der []byte, key ed25519.PrivateKey) (CA, error) {
	cert, err := parseCA(der)
	if err != nil {
		return CA{}, err
	}
	if len(key) != ed25519.PrivateKeySize || !cert.PublicKey.(ed25519.PublicKey).Equal(key.Public()) {
		return CA{}, overlay.Errorf(overlay.Internal, "CA key does not match its certificate")
	}
	return CA{Cert: cert, Key: key}, nil
}

func parseCA(der []byte) (*x509.Certificate, error) {
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, overlay.Errorf(overlay.Denied, "failed to parse CA certificate: %w", err)
	}
	if _, ok := cert.PublicKey.(ed25519.PublicKey); !ok || !cert.IsCA {
		return nil, overlay.Errorf(overlay.Denied, "not a heddle CA certificate")
	}
	return cert, nil
}

// Sign issues a node certificate for a public key. It is valid for 90 days and backdated by an
// hour.
func (c CA) Sign(s Subject, pub ed25519.PublicKey, now time.Time) ([]byte, error) {
	if len(pub) != ed25519.PublicKeySize || !overlay.ValidID(string(s.Node)) {
		return nil, overlay.Errorf(overlay.Invalid, "cannot sign certificate: malformed node ID or key")
	}

	template := &x509.Certificate{
		SerialNumber: randomSerial(),
		NotBefore:    now.Add(-Skew),
		NotAfter:     now.Add(certLifetime),
		URIs:         []*url.URL{s.uri()},
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, c.Cert, pub, c.Key)
	if err != nil {
		return nil, fmt.Errorf("failed to sign certificate for node %s: %w", s.Node.Short(), err)
	}
	return der, nil
}

// Digest returns the SHA-256 of a CA certificate, which identifies the CA in join tokens.
func Digest(caDER []byte) [sha256.Size]byte { return sha256.Sum256(caDER) }

// NeedsRenewal reports whether the certificate is past half of its lifetime, or not yet valid
// because the signer's clock was ahead.
func NeedsRenewal(cert *x509.Certificate, now time.Time) bool {
	half := cert.NotBefore.Add(cert.NotAfter.Sub(cert.NotBefore) / 2)
	return now.Before(cert.NotBefore) || now.After(half)
}

// randomSerial returns a random 127-bit serial number, which is always positive (RFC 5280, section
// 4.1.2.2).
func randomSerial() *big.Int {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	b[0] &= 0x7f
	b[15] |= 1
	return new(big.Int).SetBytes(b[:])
}
