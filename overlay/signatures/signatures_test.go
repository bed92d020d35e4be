package signatures

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"math/big"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func signed(seed byte, n int) (ed25519.PublicKey, []Signed) {
	key := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, ed25519.SeedSize))
	all := make([]Signed, n)
	for i := range all {
		m := fmt.Appendf(nil, "%450d", i)
		all[i] = Signed{m, ed25519.Sign(key, m)}
	}
	return key.Public().(ed25519.PublicKey), all
}

func TestEveryBitCounts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		key, all := signed(rapid.Byte().Draw(t, "seed"), rapid.IntRange(1, 20).Draw(t, "n"))
		if !AllValid(key, all) {
			t.Fatal("right signatures are refused")
		}
		one := rapid.SampledFrom(all).Draw(t, "one")
		for _, b := range [][]byte{key, one.Message, one.Signature[:32], one.Signature[32:]} {
			bit := rapid.IntRange(0, 8*len(b)-1).Draw(t, "bit")
			b[bit/8] ^= 1 << (bit % 8)
			if AllValid(key, all) {
				t.Fatal("a changed bit passes")
			}
			b[bit/8] ^= 1 << (bit % 8)
		}
	})
}

// addToS adds a decimal number to a signature's S.
func addToS(to Signed, number string) {
	s := to.Signature[pointSize:]
	n, _ := new(big.Int).SetString(number, 10)
	slices.Reverse(s)
	n.Add(n, new(big.Int).SetBytes(s)).FillBytes(s)
	slices.Reverse(s)
}

func TestWrongSignaturesAreRefused(t *testing.T) {
	const order = "7237005577332262213973186563042994240857116359379907606001950938285454250989"
	for name, spoil := range map[string]func([]Signed){
		"errors that cancel out": func(s []Signed) { addToS(s[0], "1"); addToS(s[1], "-1") },
		"S beyond the order":     func(s []Signed) { addToS(s[0], order) },
		"swapped":                func(s []Signed) { s[0].Message, s[1].Message = s[1].Message, s[0].Message },
		"none":                   func(s []Signed) { s[2].Signature = nil },
		"zeros":                  func(s []Signed) { clear(s[2].Signature) },
		"by another key":         func(s []Signed) { _, o := signed(2, 1); s[0] = o[0] },
	} {
		key, all := signed(1, 3)
		if spoil(all); AllValid(key, all) {
			t.Errorf("%s: passes", name)
		}
	}
	if _, all := signed(1, 3); AllValid(nil, all) {
		t.Error("no key: passes")
	}
}

func Benchmark128(b *testing.B) {
	key, all := signed(1, 128)
	b.Run("together", func(b *testing.B) {
		for b.Loop() {
			AllValid(key, all)
		}
	})
	b.Run("one by one", func(b *testing.B) {
		for b.Loop() {
			for _, s := range all {
				ed25519.Verify(key, s.Message, s.Signature)
			}
		}
	})
}
