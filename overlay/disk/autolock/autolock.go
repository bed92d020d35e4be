// Package autolock implements encryption at rest for a manager's secrets. Each disk has its own
// data key, which is stored encrypted with the cluster's unlock key, so rotating the unlock key
// only rewrites the data key.
package autolock

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

const keySize = 32 // AES-256

// Key is a cluster's unlock key. It is nil if autolock is disabled.
type Key []byte

// NewKey generates an unlock key.
func NewKey() Key {
	k := make(Key, keySize)
	_, _ = rand.Read(k) // never fails
	return k
}

const keyPrefix = "HDLKEY-1-"

var keyEncoding = base32.StdEncoding.WithPadding(base32.NoPadding)

// Text returns the key in the form shown to users. The result is secret.
func (k Key) Text() string { return keyPrefix + keyEncoding.EncodeToString(k) }

// String returns a placeholder, so that the key does not appear in logs.
func (k Key) String() string { return "an unlock key" }

// ParseKey parses the output of Text, ignoring case and surrounding whitespace.
func ParseKey(s string) (Key, error) {
	body, ok := strings.CutPrefix(strings.ToUpper(strings.TrimSpace(s)), keyPrefix)
	k, err := keyEncoding.DecodeString(body)
	if !ok || err != nil || len(k) != keySize {
		return nil, overlay.Errorf(overlay.Invalid,
			"invalid unlock key: expected a key that starts with %s; run `heddle unlock-key` on a running manager to show it",
			keyPrefix)
	}
	return k, nil
}

// Lock encrypts with a disk's data key. A nil Lock encrypts nothing. It is safe for concurrent use.
type Lock struct {
	dataKey []byte
	aead    cipher.AEAD
}

// New returns a Lock with a new data key.
func New() *Lock { return lockOf(NewKey()) }

func lockOf(dataKey []byte) *Lock { return &Lock{dataKey: dataKey, aead: newGCM(dataKey)} }

// newGCM returns AES-GCM with random nonces. It panics if the key has the wrong size.
func newGCM(key []byte) cipher.AEAD {
	block, err := aes.NewCipher(key)
	if err != nil {
		panic(err)
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		panic(err)
	}
	return aead
}

// WrappedKey returns the data key for storing on disk: encrypted with k, or in plaintext if k is
// nil.
func (l *Lock) WrappedKey(k Key) []byte {
	if k == nil {
		return l.dataKey
	}
	return newGCM(k).Seal(nil, nil, l.dataKey, nil)
}

// Open returns the Lock for a key that WrappedKey returned. If k is wrong, the error's kind is
// Denied.
func Open(wrapped []byte, k Key) (*Lock, error) {
	if len(wrapped) == keySize { // in plaintext
		return lockOf(wrapped), nil
	}
	if k == nil {
		return nil, overlay.Errorf(overlay.Denied, "the disk is locked")
	}

	dataKey, err := newGCM(k).Open(nil, nil, wrapped, nil)
	if err != nil || len(dataKey) != keySize {
		return nil, overlay.Errorf(overlay.Denied,
			"wrong unlock key for this disk; if the key was rotated while this manager was offline, use the previous key")
	}
	return lockOf(dataKey), nil
}

// Name returns a fingerprint that identifies the lock without revealing its key.
func (l *Lock) Name() string {
	sum := sha256.Sum256(l.dataKey)
	return hex.EncodeToString(sum[:8])
}

// sealed is the encoding of ciphertext. It is JSON, so that it can replace a JSON value.
type sealed struct {
	Sealed []byte `json:"sealed"`
}

var sealedPrefix = []byte(`{"sealed":`)

// Seal encrypts b. Empty input is returned unchanged.
func (l *Lock) Seal(b []byte) []byte {
	if l == nil || len(b) == 0 {
		return b
	}
	out, _ := json.Marshal(sealed{Sealed: l.aead.Seal(nil, nil, b, nil)}) // cannot fail
	return out
}

// Unseal decrypts the output of Seal. Unencrypted input is returned unchanged.
func (l *Lock) Unseal(b []byte) ([]byte, error) {
	if !bytes.HasPrefix(b, sealedPrefix) {
		return b, nil
	}
	if l == nil {
		return nil, overlay.Errorf(overlay.Denied, "data is encrypted and the disk is locked")
	}

	var s sealed
	err := json.Unmarshal(b, &s)
	if err == nil {
		b, err = l.aead.Open(nil, nil, s.Sealed, nil)
	}
	if err != nil {
		return nil, fmt.Errorf("failed to decrypt with this disk's key: %w", err)
	}
	return b, nil
}
