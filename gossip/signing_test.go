package gossip

import (
	"maps"
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// After the signing key is rotated and the old one retired, existing records are still relayed,
// even to a new node, without being published again.
func TestRecordsSurviveSigningKeyRotation(t *testing.T) {
	a, b := node(t, nodeA, true), node(t, nodeB, true)
	web := endpoint(t, nodeA, 1, "10.0.0.2", nil)
	if _, err := a.addOwn(blue, []overlay.Signed{web}, lease(t, nodeA)); err != nil { // without a push
		t.Fatal(err)
	}
	next := keyFor("next signing")
	ring, err := overlay.CertifyRingKey(caKey, testPlace, public(next))
	if err != nil {
		t.Fatal(err)
	}
	again := func(d overlay.Domain, s overlay.Signed, body any) overlay.Signed {
		if err := s.Decode(d, body); err != nil {
			t.Fatal(err)
		}
		return mustSign(t, d, next, body)
	}
	out := mustSign(t, overlay.DomainRemoval, signingKey, overlay.Removal{V: 1, Place: testPlace, Node: nodeC})
	if err := a.AddRemoval(out); err != nil {
		t.Fatal(err)
	}
	leases, nodes := map[overlay.NodeID]overlay.Signed{}, maps.Clone(nodeListOf(t).get())
	for _, id := range []overlay.NodeID{nodeA, nodeB} {
		leases[id] = again(overlay.DomainLease, lease(t, id), &overlay.Lease{})
		row := nodes[id]
		row.Identity = mustSign(t, overlay.DomainIdentity, next, overlay.Identity{
			V: 1, Place: testPlace, Node: id, Key: public(keyFor(string(id))), Number: 1,
		})
		nodes[id] = row
	}
	var late atomic.Bool // b has not received the new key
	nodeList := nodeListOf(t)
	nodeList.mu.Lock()
	nodeList.editTrust = func(to overlay.NodeID, t *overlay.Trust) {
		if to == nodeB && late.Load() {
			return
		}
		t.Ring, t.Nodes = []overlay.RingKey{ring}, nodes
		t.Leases = map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{blue: leases}
	}
	nodeList.mu.Unlock()
	// The daemon does this for each removal in the cluster state.
	if err := a.AddRemoval(again(overlay.DomainRemoval, out, &overlay.Removal{})); err != nil {
		t.Fatal(err)
	}
	late.Store(true)
	if err := b.Join(t.Context(), []netip.AddrPort{a.Advertised()}); err != nil {
		t.Fatal(err)
	}
	if err := b.Sync(t.Context(), blue, lease(t, nodeB)); err == nil {
		t.Error("Sync succeeded on a node that does not know the new key")
	}
	late.Store(false)
	if err := b.Sync(t.Context(), blue, lease(t, nodeB)); err != nil {
		t.Fatal(err)
	}
	if len(b.Claims(blue)) != 1 || len(b.Nodes()) != 2 || len(b.Removals()) != 1 {
		t.Errorf("the new node has %v, %v, %v", b.Claims(blue), b.Nodes(), b.Removals())
	}
	if _, err := a.Publish(t.Context(), blue,
		[]overlay.Signed{endpoint(t, nodeA, 2, "10.0.0.3", nil)}, lease(t, nodeA)); err != nil {
		t.Errorf("failed to publish with a lease signed by the old key: %v", err)
	}
	waitUntil(t, "the later record arrives", func() bool {
		c := b.Claims(blue)
		return len(c) == 1 && c[0].Record.Number == 2
	})
}
