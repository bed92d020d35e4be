// Package autolock encrypts what a manager keeps on its disk, for clusters that want it (autolock). A
// disk has a data key of its own, which lies there encrypted with the cluster's unlock key: when
// that changes, only the data key is written anew.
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

const keySize = 32 // of AES-256

// Key is a cluster's unlock key, or nil where nothing is to be encrypted.
type Key []byte

// NewKey draws an unlock key.
func NewKey() Key {
	k := make(Key, keySize)
	_, _ = rand.Read(k) // never fails
	return k
}

const keyMark = "HDLKEY-1-"

var base = base32.StdEncoding.WithPadding(base32.NoPadding)

// Text is the key as people keep it. It is a secret.
func (k Key) Text() string { return keyMark + base.EncodeToString(k) }

// String says nothing of the key, for logs.
func (k Key) String() string { return "an unlock key" }

// ParseKey reads what Text wrote, in any case and with space around it.
func ParseKey(s string) (Key, error) {
	body, ok := strings.CutPrefix(strings.ToUpper(strings.TrimSpace(s)), keyMark)
	k, err := base.DecodeString(body)
	if !ok || err != nil || len(k) != keySize {
		return nil, overlay.Errorf(overlay.Invalid, "that is no unlock key; one begins with %s, and `heddle unlock-key` shows it on any manager that runs", keyMark)
	}
	return k, nil
}

// Lock encrypts with a disk's data key. A nil Lock encrypts nothing. It is safe for concurrent use.
type Lock struct {
	data []byte
	aead cipher.AEAD
}

// New draws a data key.
func New() *Lock { return lockOf(NewKey()) }

func lockOf(data []byte) *Lock {
	return &Lock{data, gcm(data)}
}

func gcm(key []byte) cipher.AEAD {
	block, err := aes.NewCipher(key)
	if err == nil {
		var a cipher.AEAD
		if a, err = cipher.NewGCMWithRandomNonce(block); err == nil {
			return a
		}
	}
	panic(err) // a key of another size
}

// Kept is the data key as the disk has it: encrypted with the unlock key, or open without one.
func (l *Lock) Kept(k Key) []byte {
	if k == nil {
		return l.data
	}
	return gcm(k).Seal(nil, nil, l.data, nil)
}

// Open is the lock whose Kept is on the disk. A wrong key is Denied.
func Open(kept []byte, k Key) (*Lock, error) {
	data := kept
	if len(kept) != keySize {
		if k == nil {
			return nil, overlay.Errorf(overlay.Denied, "the disk is locked")
		}
		var err error
		if data, err = gcm(k).Open(nil, nil, kept, nil); err != nil || len(data) != keySize {
			return nil, overlay.Errorf(overlay.Denied, "the unlock key is not that of this disk; where it was changed while this manager was off, the one before counts here")
		}
	}
	return lockOf(data), nil
}

// Name tells locks apart, and says nothing of the key.
func (l *Lock) Name() string {
	sum := sha256.Sum256(l.data)
	return hex.EncodeToString(sum[:8])
}

// sealed is how encrypted bytes are written: they may stand where JSON does.
type sealed struct {
	Sealed []byte `json:"sealed"`
}

var mark = []byte(`{"sealed":`)

// Seal encrypts b. What is empty stays so.
func (l *Lock) Seal(b []byte) []byte {
	if l == nil || len(b) == 0 {
		return b
	}
	out, _ := json.Marshal(sealed{l.aead.Seal(nil, nil, b, nil)}) // bytes can always be written
	return out
}

// Unseal is what Seal was given. What is not encrypted stays as it is.
func (l *Lock) Unseal(b []byte) ([]byte, error) {
	if !bytes.HasPrefix(b, mark) {
		return b, nil
	}
	if l == nil {
		return nil, overlay.Errorf(overlay.Denied, "it is locked")
	}
	var s sealed
	err := json.Unmarshal(b, &s)
	if err == nil {
		b, err = l.aead.Open(nil, nil, s.Sealed, nil)
	}
	if err != nil {
		return nil, fmt.Errorf("it does not open with this disk's key: %w", err)
	}
	return b, nil
}
