//go:build linux

package daemon

import (
	"crypto/ed25519"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// Saved node records must remain valid after a restart, even if the key that signed their
// identities has been rotated out.
func TestSavedNodesSurviveSigningKeyRotation(t *testing.T) {
	key := func(b byte) ed25519.PrivateKey {
		return ed25519.NewKeyFromSeed(append(make([]byte, 31), b))
	}
	place, ca, old, now, own := overlay.Place{Cluster: "c", Epoch: 1}, key(1), key(2), key(3), key(4)
	sign := func(d overlay.Domain, k ed25519.PrivateKey, body any) overlay.Signed {
		s, err := overlay.Sign(d, k, body)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	id := overlay.NewID[overlay.NodeID]([16]byte{1})
	identity := overlay.Identity{
		V: 1, Place: place, Node: id, Key: own.Public().(ed25519.PublicKey), Number: 1,
	}
	kept := overlay.SignedNode{
		Identity: sign(overlay.DomainIdentity, old, identity),
		Record: sign(overlay.DomainNodeRecord, own, overlay.NodeRecord{
			V: 1, Place: place, Node: id, Number: 1, DataPath4: netip.MustParseAddr("192.0.2.1"),
		}),
	}
	ring, err := overlay.CertifyRingKey(ca, place, now.Public().(ed25519.PublicKey))
	if err != nil {
		t.Fatal(err)
	}
	rows := map[overlay.NodeID]overlay.Node{
		id: {ID: id, Identity: sign(overlay.DomainIdentity, now, identity)},
	}
	trust := overlay.Trust{Place: place, Ring: []overlay.RingKey{ring}, Nodes: rows}
	for _, s := range orderSavedNodes(map[overlay.NodeID]overlay.SignedNode{id: kept}, rows) {
		if _, _, err := trust.CheckNode(s); err != nil {
			t.Error(err)
		}
	}
}
