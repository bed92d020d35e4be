package pki

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// When the CA is rotated, the old CA cross-signs the new one's key (RFC 4210, section 4.4). Nodes
// send these certificates along with their own, so a node that was offline, or has an older token,
// can follow the chain from the CA it knows to the current one.

// MaxFormer limits the certificates that link previous CAs to the current one. Each rotation adds
// two.
const MaxFormer = 16

// Next creates the CA that succeeds c, and c's cross-certificate for its key.
func (c CA) Next(cluster string, now time.Time) (next CA, cross []byte, err error) {
	if next, err = NewCA(cluster, now); err != nil {
		return CA{}, nil, err
	}
	template := caTemplate(cluster, now)
	cross, err = x509.CreateCertificate(rand.Reader, template, c.Cert, next.Key.Public(), c.Key)
	if err != nil {
		return CA{}, nil, fmt.Errorf("failed to cross-sign the new CA: %w", err)
	}
	return next, cross, nil
}

// Former returns the chain that links previous CAs to next, newest first. It fails unless cross
// links ca to next.
func Former(ca, cross, next []byte, former [][]byte) ([][]byte, error) {
	chain := append([][]byte{cross, ca}, former...)
	if !IsAncestor(Digest(ca), next, chain) || bytes.Equal(ca, next) {
		return nil, overlay.Errorf(overlay.Invalid, "the new CA is not signed by the previous one")
	}
	return chain[:min(len(chain), MaxFormer)], nil
}

// IsAncestor reports whether the CA with digest from is ca or one of its predecessors.
func IsAncestor(from [sha256.Size]byte, ca []byte, former [][]byte) bool {
	presented := parseAll(append([][]byte{ca}, former...))
	i := slices.IndexFunc(presented, func(c *x509.Certificate) bool { return Digest(c.Raw) == from })
	return i >= 0 && hasKey(successors(presented[i], presented), presented[0])
}

// successors returns ca and the presented CAs that succeed it through cross-signatures.
func successors(ca *x509.Certificate, presented []*x509.Certificate) []*x509.Certificate {
	trusted := []*x509.Certificate{ca}
	presented = presented[:min(len(presented), MaxFormer+1)]
	for i := 0; i < len(trusted); i++ { // trusted grows as the chain is followed
		for _, c := range presented {
			if c.IsCA && !hasKey(trusted, c) && signs(trusted[i], c) {
				trusted = append(trusted, c)
			}
		}
	}
	return trusted
}

// hasKey reports whether one of certs has the same key as c.
func hasKey(certs []*x509.Certificate, c *x509.Certificate) bool {
	return slices.ContainsFunc(certs, func(other *x509.Certificate) bool {
		return bytes.Equal(other.RawSubjectPublicKeyInfo, c.RawSubjectPublicKeyInfo)
	})
}

// signs reports whether ca has signed cert.
func signs(ca, cert *x509.Certificate) bool {
	return ca.CheckSignature(cert.SignatureAlgorithm, cert.RawTBSCertificate, cert.Signature) == nil
}

// parseAll parses CA certificates, skipping invalid ones.
func parseAll(der [][]byte) (certs []*x509.Certificate) {
	for _, b := range der {
		if c, err := parseCA(b); err == nil {
			certs = append(certs, c)
		}
	}
	return certs
}

// previousCAs returns the certificates in former whose key differs from that of ca.
func previousCAs(ca *x509.Certificate, former []*x509.Certificate) []*x509.Certificate {
	return slices.DeleteFunc(former, func(c *x509.Certificate) bool {
		return hasKey([]*x509.Certificate{ca}, c)
	})
}
