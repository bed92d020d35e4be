// Package signatures checks many Ed25519 signatures of one key together, in a quarter of the time
// that they take one by one. It is pure.
//
// The method is that of Bernstein and others, "High-speed high-security signatures", section 5,
// with the equation of RFC 8032, section 5.1.7. Libraries that have it don't gain from the key
// being one, or compute tables when the program starts.
package signatures

import (
	"crypto/ed25519"
	"crypto/sha3"
	"crypto/sha512"

	"filippo.io/edwards25519"
)

// Signed is a message with its signature.
type Signed struct{ Message, Signature []byte }

const (
	pointSize  = 32 // bytes of R, which S follows in a signature
	weightSize = 16 // bytes: wrong signatures pass with a chance of one in 2^128
)

// AllValid says whether the key has signed all messages. It takes some 2 KiB of memory for each.
//
// What ed25519.Verify accepts passes. So do signatures whose R is encoded in another way or is off
// by a point of small order; it takes the private key to make one.
func AllValid(key ed25519.PublicKey, all []Signed) bool {
	a, err := new(edwards25519.Point).SetBytes(key)
	if err != nil {
		return false
	}
	equations := make([]equation, len(all))
	weights := sha3.NewSHAKE256() // of all that is checked, so that nobody can choose by them
	for i, s := range all {
		if !equations[i].set(key, s) {
			return false
		}
		_, _ = weights.Write(equations[i].k.Bytes()) // never fails
		_, _ = weights.Write(s.Signature)
	}
	// With a weight z for each: [8](Σ[z]R + [Σzk]A - [ΣzS]B) = 0.
	var sumK, sumS edwards25519.Scalar
	scalars := []*edwards25519.Scalar{&sumK, &sumS}
	points := []*edwards25519.Point{a, edwards25519.NewGeneratorPoint()}
	for i := range equations {
		var weight [32]byte
		_, _ = weights.Read(weight[:weightSize])
		z, _ := new(edwards25519.Scalar).SetCanonicalBytes(weight[:]) // it is small enough
		e := &equations[i]
		sumK.MultiplyAdd(z, &e.k, &sumK)
		sumS.MultiplyAdd(z, &e.s, &sumS)
		scalars, points = append(scalars, z), append(points, &e.r)
	}
	sumS.Negate(&sumS)
	sum := edwards25519.NewIdentityPoint().VarTimeMultiScalarMult(scalars, points)
	return sum.MultByCofactor(sum).Equal(edwards25519.NewIdentityPoint()) == 1
}

// equation is what a signature by the key A says: [S]B = R + [k]A.
type equation struct {
	r    edwards25519.Point
	s, k edwards25519.Scalar
}

// set reads a signature, and says whether it is well formed.
func (e *equation) set(key ed25519.PublicKey, s Signed) bool {
	if len(s.Signature) != ed25519.SignatureSize {
		return false
	}
	h := sha512.New()
	h.Write(s.Signature[:pointSize])
	h.Write(key)
	h.Write(s.Message)
	_, badK := e.k.SetUniformBytes(h.Sum(nil))
	_, badR := e.r.SetBytes(s.Signature[:pointSize])
	_, badS := e.s.SetCanonicalBytes(s.Signature[pointSize:])
	return badK == nil && badR == nil && badS == nil
}
