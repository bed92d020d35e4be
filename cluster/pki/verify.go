package pki

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// verify checks that one of the given CAs has signed leaf, and returns its subject and public key.
func verify(leaf *x509.Certificate, cas ...*x509.Certificate) (Subject, ed25519.PublicKey, error) {
	if !slices.ContainsFunc(cas, func(ca *x509.Certificate) bool { return signs(ca, leaf) }) {
		return Subject{}, nil, overlay.Errorf(overlay.Denied,
			"certificate was not signed by this cluster's CA; it belongs to another cluster")
	}

	pub, ok := leaf.PublicKey.(ed25519.PublicKey)
	if !ok || leaf.IsCA {
		return Subject{}, nil, overlay.Errorf(overlay.Denied, "not a node certificate")
	}
	s, err := SubjectOf(leaf)
	return s, pub, err
}

// checkDates checks the validity period, allowing for Skew.
func checkDates(leaf *x509.Certificate, now time.Time) error {
	if now.Before(leaf.NotBefore.Add(-Skew)) {
		return overlay.Errorf(overlay.Denied,
			"the manager's certificate is not valid before %s; check the clocks of this host and the manager",
			leaf.NotBefore.UTC().Format(time.RFC3339))
	}
	if now.After(leaf.NotAfter.Add(Skew)) {
		return overlay.Errorf(overlay.Denied,
			"the manager's certificate expired at %s; check the clocks of this host and the manager",
			leaf.NotAfter.UTC().Format(time.RFC3339))
	}
	return nil
}

// leafOf returns the peer's certificate.
func leafOf(cs tls.ConnectionState) (*x509.Certificate, error) {
	if len(cs.PeerCertificates) == 0 {
		return nil, overlay.Errorf(overlay.Denied, "the peer presented no certificate")
	}
	return cs.PeerCertificates[0], nil
}

// PeerSubject returns the peer's subject if its certificate was signed by this cluster's CA, a
// successor or a predecessor.
func (c *Credentials) PeerSubject(cs tls.ConnectionState) (Subject, error) {
	leaf, err := leafOf(cs)
	if err != nil {
		return Subject{}, err
	}

	self := c.current.Load()
	s, _, currentErr := verify(leaf, self.ca)
	if currentErr == nil {
		return s, nil
	}

	// One of the two nodes has not seen a CA rotation yet.
	if s, _, err := verify(leaf, successors(self.ca, cs.PeerCertificates[1:])...); err == nil {
		return s, nil
	}
	if s, _, err := verify(leaf, self.former...); err == nil {
		s.Outdated = true
		return s, nil
	}
	return Subject{}, currentErr
}

// Peer returns the peer's node ID for a verified connection.
func Peer(cs tls.ConnectionState) (overlay.NodeID, error) {
	leaf, err := leafOf(cs)
	if err != nil {
		return "", err
	}
	s, err := SubjectOf(leaf)
	return s.Node, err
}

// RevokedBy returns a revocation check based on the latest cluster state. A certificate is valid
// while its node is a member with that key, and valid as a manager's while the node is a manager. A
// former manager therefore gains nothing by signing certificates with the CA key that it knows.
//
// A certificate may be newer than the cluster state. lacks waits briefly for its revision, and
// reports true if no manager is reachable to send it. The certificate is then trusted; otherwise a
// node that was offline while all managers were replaced could never accept the new ones.
//
// Dates matter only in that case. A cluster whose certificates expired while it was shut down can
// therefore start and renew them, and clock skew locks nobody out.
func RevokedBy(
	clusterState func() *overlay.ClusterState, lacks func(revision uint64) bool,
) func(Subject) bool {
	return func(s Subject) bool {
		state := clusterState()
		if state == nil || s.listedIn(state) {
			return false
		}

		node, exists := state.Nodes[s.Node]
		hasOtherKey := exists && overlay.KeyIDOf(node.Key) != s.Key
		if state.Removed(s.Node) || s.Revision <= state.Revision || hasOtherKey {
			return true
		}

		// The certificate is newer than the cluster state, which may catch up while lacks waits.
		trusted := lacks(s.Revision) && !s.Outdated
		return !trusted && !s.listedIn(clusterState())
	}
}

// listedIn reports whether the cluster state lists the subject's node with its key and role.
func (s Subject) listedIn(state *overlay.ClusterState) bool {
	node, exists := state.Nodes[s.Node]
	if !exists || state.Removed(s.Node) || overlay.KeyIDOf(node.Key) != s.Key {
		return false
	}
	return s.Role == overlay.Worker || node.Role == overlay.Manager
}
