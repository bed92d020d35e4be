package records

import (
	"crypto/ed25519"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestVersionIgnoresLabels(t *testing.T) {
	by := Signer{Key: ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))}
	s, err := Load("n", Counter{Incarnation: 3, Number: 41}, nil).Append(by, overlay.Record{
		Workload: "number", Labels: map[string]string{"number": "7", "incarnation": `"number":8,`},
	})
	if want := (overlay.Version{Incarnation: 3, Number: 42}); err != nil || s.Version() != want {
		t.Errorf("version %v, %v; want %v", s.Version(), err, want)
	}
}
