package state

import (
	"crypto/ed25519"
	"crypto/x509"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// RotateCA replaces the CA. Certificates are validated against node rows, so those issued by the
// previous CA stay valid until they are renewed. Apply returns a [KeysResult].
type RotateCA struct {
	// CA is the new certificate in DER form. It starts a rotation unless one is in progress.
	CA  []byte             `json:"ca,omitempty"`
	Key ed25519.PrivateKey `json:"key,omitempty"`
	// Former links the previous CAs to this one; see package pki.
	Former [][]byte `json:"former,omitempty"`
	Now    int64    `json:"now,omitempty"`   // Unix seconds; set with CA
	Since  uint64   `json:"since,omitempty"` // KeyStep.Since; finishes the rotation
}

func (c RotateCA) apply(t *tables, index uint64) (ref, error) {
	next := t.cluster
	switch {
	case (len(c.CA) > 0) != (t.CARotation == 0) || c.Since != t.CARotation:
		return ref{}, nil // stale step
	case len(c.CA) > 0:
		if err := checkCA(c.CA, c.Key); err != nil {
			return ref{}, err
		}
		next.CA, next.CAKey, next.Former, next.CARotation = c.CA, c.Key, c.Former, index
		next.Made = t.keyTimes()
		next.Made.CA = c.Now
		if err := next.certify(); err != nil {
			return ref{}, err
		}
	default:
		next.CARotation = 0
	}
	t.setCluster(next)
	t.changed(key{table: tKeys})
	return ref{}, nil
}

// checkCA returns an error unless the certificate and the key match.
func checkCA(der []byte, k ed25519.PrivateKey) error {
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return overlay.Errorf(overlay.Invalid, "failed to parse the CA certificate: %w", err)
	}
	if pub := publicOf(k); pub == nil || !pub.Equal(cert.PublicKey) {
		return overlay.Errorf(overlay.Invalid, "the CA key does not match the CA certificate")
	}
	return nil
}

// keyTimesLevel is the first feature level at which nodes receive key creation times.
const keyTimesLevel = 7

// keyTimes returns the creation times of the keys. A cluster's initial keys are as old as its CA.
func (t *tables) keyTimes() overlay.KeyTimes {
	if t.Made != (overlay.KeyTimes{}) || t.level < keyTimesLevel {
		return t.Made
	}
	cert, err := x509.ParseCertificate(t.CA)
	if err != nil {
		return t.Made
	}
	at := cert.NotBefore.Add(time.Hour).Unix() // certificates are backdated by an hour
	return overlay.KeyTimes{CA: at, Signing: at, Gossip: at}
}
