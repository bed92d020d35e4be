//go:build linux

package daemon

import (
	"crypto/ed25519"
	"testing"
)

// Every device's configuration contains the key, so its derivation must never change.
func TestDeviceHubKeyIsStable(t *testing.T) {
	const want = "6Nhp8BJR0LKKtuY8inelxfiVk1k15ymNhmWWg/EUoUc="
	hub, err := deviceHub(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), 5382)
	if err != nil || hub.PublicKey.String() != want {
		t.Errorf("got %s, %v; want %s", hub.PublicKey, err, want)
	}
}
