//go:build linux

package daemon

import (
	"bytes"
	"crypto/ed25519"
	"net/netip"
	"reflect"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// rotatedCluster returns the trust of a cluster with one node, and a function that signs that node's
// records. Their identity is signed by a key that has been rotated out.
func rotatedCluster(t *testing.T) (overlay.Trust, overlay.NodeID, func(number uint64) overlay.SignedNode) {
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
	record := func(number uint64) overlay.SignedNode {
		return overlay.SignedNode{
			Identity: sign(overlay.DomainIdentity, old, identity),
			Record: sign(overlay.DomainNodeRecord, own, overlay.NodeRecord{
				V: 1, Place: place, Node: id, Number: number, DataPath4: netip.MustParseAddr("192.0.2.1"),
			}),
		}
	}

	ring, err := overlay.CertifyRingKey(ca, place, now.Public().(ed25519.PublicKey))
	if err != nil {
		t.Fatal(err)
	}
	rows := map[overlay.NodeID]overlay.Node{
		id: {ID: id, Identity: sign(overlay.DomainIdentity, now, identity)},
	}
	return overlay.Trust{Place: place, Ring: []overlay.RingKey{ring}, Nodes: rows}, id, record
}

// Saved node records must remain valid after a restart, even if the key that signed their
// identities has been rotated out.
func TestSavedNodesSurviveSigningKeyRotation(t *testing.T) {
	trust, id, record := rotatedCluster(t)
	for _, s := range orderSavedNodes(map[overlay.NodeID]overlay.SignedNode{id: record(1)}, trust.Nodes) {
		if _, _, err := trust.CheckNode(s); err != nil {
			t.Error(err)
		}
	}
}

func TestNewestNodes(t *testing.T) {
	type nodes = map[overlay.NodeID]overlay.SignedNode
	trust, id, record := rotatedCluster(t)
	first, second, damaged := nodes{id: record(1)}, nodes{id: record(2)}, record(3)
	damaged.Record.Body = bytes.Replace(damaged.Record.Body, []byte("192.0.2.1"), []byte("192.0.2.9"), 1)

	for name, c := range map[string]struct{ stored, journaled, want nodes }{
		"killed before the first save": {nil, first, first},
		"killed after a change":        {first, second, second},
		"no journal":                   {first, nil, first},
		"outdated journal":             {second, first, second},
		"damaged journal":              {first, nodes{id: damaged}, first},
		"record of another node":       {nil, nodes{"other": record(1)}, nodes{}},
	} {
		if got := newestNodes(c.stored, c.journaled, trust); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %s, want %s", name, got[id].Record.Body, c.want[id].Record.Body)
		}
	}
}
