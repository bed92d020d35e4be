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
	starts := len(c.CA) > 0
	inProgress := t.CARotation != 0
	if starts == inProgress || c.Since != t.CARotation {
		return ref{}, nil // stale step
	}

	next := t.cluster
	if starts {
		if err := checkCA(c.CA, c.Key); err != nil {
			return ref{}, err
		}
		next.CA, next.CAKey = c.CA, c.Key
		next.Former = c.Former
		next.CARotation = index
		next.Made = t.keyTimes()
		next.Made.CA = c.Now
		if err := next.certify(); err != nil {
			return ref{}, err
		}
	} else {
		next.CARotation = 0
	}

	t.setCluster(next)
	t.markChanged(rowKey{kind: keysRow})
	return ref{}, nil
}

// checkCA returns an error unless the certificate and the key match.
func checkCA(der []byte, key ed25519.PrivateKey) error {
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return overlay.Errorf(overlay.Invalid, "failed to parse the CA certificate: %w", err)
	}
	if pub := publicKeyOf(key); pub == nil || !pub.Equal(cert.PublicKey) {
		return overlay.Errorf(overlay.Invalid, "the CA key does not match the CA certificate")
	}
	return nil
}

// keyTimes returns the creation times of the keys. A cluster's initial keys are as old as its CA.
func (t *tables) keyTimes() overlay.KeyTimes {
	if t.Made != (overlay.KeyTimes{}) || t.level < keyTimesLevel {
		return t.Made
	}

	cert, err := x509.ParseCertificate(t.CA)
	if err != nil {
		return t.Made
	}
	created := cert.NotBefore.Add(time.Hour).Unix() // certificates are backdated by an hour
	return overlay.KeyTimes{CA: created, Signing: created, Gossip: created}
}

// publicCAKey returns the CA's public key, or nil before the cluster is initialized.
func (t *tables) publicCAKey() []byte {
	if t.CAKey == nil {
		return nil
	}
	return t.CAKey.Public().(ed25519.PublicKey)
}
