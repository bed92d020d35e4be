package punch

import (
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/sha512"
	"fmt"

	"filippo.io/edwards25519"
)

// Key authenticates the messages between two nodes.
type Key [32]byte

// SharedKey derives the Key of two nodes from their identity keys, by X25519 on the equivalent
// Montgomery curve (RFC 7748, section 4.1). It needs no exchange of messages, so a restarted node
// can answer probes before it has reached a relay.
func SharedKey(own ed25519.PrivateKey, peer ed25519.PublicKey) (Key, error) {
	point, err := new(edwards25519.Point).SetBytes(peer)
	if err != nil {
		return Key{}, fmt.Errorf("invalid node key: %w", err)
	}
	public, err := ecdh.X25519().NewPublicKey(point.BytesMontgomery())
	if err != nil {
		return Key{}, fmt.Errorf("invalid node key: %w", err)
	}

	scalar := sha512.Sum512(own.Seed()) // RFC 8032, section 5.1.5
	private, err := ecdh.X25519().NewPrivateKey(scalar[:32])
	if err != nil {
		return Key{}, err
	}

	secret, err := private.ECDH(public)
	if err != nil {
		return Key{}, fmt.Errorf("invalid node key: %w", err)
	}
	key, err := hkdf.Key(sha256.New, secret, nil, "heddle path probes", len(Key{}))
	if err != nil {
		return Key{}, err
	}
	return Key(key), nil
}
