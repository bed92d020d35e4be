package plan

import (
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Exactly the allowlist entries that a node had as a participant are revoked once it is excluded.
func TestExcludedNodeIsRevoked(t *testing.T) {
	entries := func(v View) (allowed, revoked []datapath.Allow) {
		for _, f := range tables[datapath.Allowlist](Build(v)) {
			allowed, revoked = append(allowed, f.Allowed...), append(revoked, f.Revoked...)
		}
		return allowed, revoked
	}
	for name, v := range map[string]View{"unencrypted": view(), "encrypted": encryptedView()} {
		before, _ := entries(v)
		v.with(blue, func(n *Network) {
			n.Participants, n.Excluded, n.Remote = []overlay.NodeID{nodeA, nodeC}, []overlay.NodeID{nodeB}, nil
		})
		allowed, revoked := entries(v)
		gone := slices.DeleteFunc(before, func(a datapath.Allow) bool { return slices.Contains(allowed, a) })
		if len(gone) != 1 || !slices.Equal(gone, revoked) {
			t.Errorf("%s: %v are no longer allowed, and %v are revoked", name, gone, revoked)
		}
	}
}
