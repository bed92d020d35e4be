package pki

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// verify checks that one of some CAs has signed a certificate, and returns what it says and whose
// key it is.
func verify(leaf *x509.Certificate, by ...*x509.Certificate) (Subject, ed25519.PublicKey, error) {
	if !slices.ContainsFunc(by, func(ca *x509.Certificate) bool { return signs(ca, leaf) }) {
		return Subject{}, nil, overlay.Errorf(overlay.Denied,
			"the certificate was not signed by this cluster's CA; it is of another cluster")
	}
	pub, ok := leaf.PublicKey.(ed25519.PublicKey)
	if !ok || leaf.IsCA {
		return Subject{}, nil, overlay.Errorf(overlay.Denied,
			"the certificate is not one of a node")
	}
	s, err := SubjectOf(leaf)
	return s, pub, err
}

// checkDates forgives an hour of skew.
func checkDates(leaf *x509.Certificate, now time.Time) error {
	if now.Before(leaf.NotBefore.Add(-Skew)) {
		return overlay.Errorf(overlay.Denied, "the manager's certificate is not valid before %s; set this host's clock, or the manager's", leaf.NotBefore.UTC().Format(time.RFC3339))
	}
	if now.After(leaf.NotAfter.Add(Skew)) {
		return overlay.Errorf(overlay.Denied, "the manager's certificate expired at %s; set this host's clock, or the manager's", leaf.NotAfter.UTC().Format(time.RFC3339))
	}
	return nil
}

// leafOf is the certificate that the other side of a connection showed.
func leafOf(cs tls.ConnectionState) (*x509.Certificate, error) {
	if len(cs.PeerCertificates) == 0 {
		return nil, overlay.Errorf(overlay.Denied, "the other side showed no certificate")
	}
	return cs.PeerCertificates[0], nil
}

// PeerSubject is who the other side of a connection is, by a certificate that this cluster's CA has
// signed, one that took its place, or a former one.
func (c *Credentials) PeerSubject(cs tls.ConnectionState) (Subject, error) {
	leaf, err := leafOf(cs)
	if err != nil {
		return Subject{}, err
	}
	me := c.current.Load()
	s, _, err := verify(leaf, me.ca)
	if err == nil {
		return s, nil
	}
	if s, _, e := verify(leaf, successors(me.ca, cs.PeerCertificates[1:])...); e == nil {
		return s, nil
	}
	if s, _, e := verify(leaf, me.former...); e == nil {
		s.Outdated = true
		return s, nil
	}
	return Subject{}, err
}

// Peer is the node at the other side of a verified connection.
func Peer(cs tls.ConnectionState) (overlay.NodeID, error) {
	leaf, err := leafOf(cs)
	if err != nil {
		return "", err
	}
	s, err := SubjectOf(leaf)
	return s.Node, err
}

// RevokedBy judges certificates by the newest facts: one counts while its node is in the cluster
// with that key, and as a manager's while the node is one. So a former manager, who knows the CA's
// key, gains nothing by what it signs.
//
// A certificate may be newer than the facts. lacks waits a moment for those of a revision; true
// says that no manager is in reach who could send them. Then what they don't know is believed: else
// who slept while all managers were replaced would never let the new ones in.
//
// Dates count for who is believed so, and for nobody whom the facts have: a cluster that was off
// for longer than certificates last finds together and renews them, and a clock that is off keeps
// nobody out.
func RevokedBy(facts func() *overlay.Facts, lacks func(revision uint64) bool) func(Subject) bool {
	return func(s Subject) bool {
		f := facts()
		if f == nil || s.standsIn(f) {
			return false
		}
		row, known := f.Nodes[s.Node]
		if f.Removed(s.Node) || s.Revision <= f.Revision ||
			(known && overlay.KeyIDOf(row.Key) != s.Key) {
			return true
		}
		believed := lacks(s.Revision) && !s.Outdated
		return !believed && !s.standsIn(facts())
	}
}

// standsIn says whether the facts have the subject's node, with its key and role.
func (s Subject) standsIn(f *overlay.Facts) bool {
	row, known := f.Nodes[s.Node]
	return known && !f.Removed(s.Node) && overlay.KeyIDOf(row.Key) == s.Key &&
		(s.Role == overlay.Worker || row.Role == overlay.Manager)
}
