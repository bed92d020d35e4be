package conflicts

import (
	"maps"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

const self, other, third = overlay.NodeID("aa"), overlay.NodeID("bb"), overlay.NodeID("cc")

// A node that claims another node's WireGuard key becomes unreachable itself.
func TestFirstClaimantKeepsWireGuardKey(t *testing.T) {
	var k Keys
	withKeys := func(keys ...byte) overlay.NodeRecord {
		r := overlay.NodeRecord{WireGuard: &overlay.WireGuard{}}
		for i, k := range keys {
			r.WireGuard.Tunnels[i].Key[0] = k
		}
		return r
	}
	for _, tt := range []struct {
		name     string
		nodes    map[overlay.NodeID]overlay.NodeRecord
		excluded overlay.NodeID
	}{
		{"distinct keys", map[overlay.NodeID]overlay.NodeRecord{
			other: withKeys(1, 2),
			self:  withKeys(3, 4),
		}, ""},
		{"peer claims another peer's key", map[overlay.NodeID]overlay.NodeRecord{
			other: withKeys(1, 2),
			self:  withKeys(3, 4), third: withKeys(5, 2),
		}, third},
		{"peer claims this node's key", map[overlay.NodeID]overlay.NodeRecord{
			other: withKeys(1, 2),
			self:  withKeys(3, 4), third: withKeys(4, 5),
		}, third},
		{"this node claims a peer's key", map[overlay.NodeID]overlay.NodeRecord{
			other: withKeys(1, 2),
			self:  withKeys(1, 4),
		}, other},
		{"rotated keys", map[overlay.NodeID]overlay.NodeRecord{
			other: withKeys(1, 6),
			self:  withKeys(7, 8),
		}, ""},
	} {
		for id, r := range k.Resolve(NewReport(self, &overlay.ClusterState{}), maps.Clone(tt.nodes)) {
			if (r.WireGuard == nil) != (id == tt.excluded) {
				t.Errorf("%s: node %s has WireGuard settings %v; only the node in conflict should have none", tt.name, id.Short(), r.WireGuard)
			}
		}
	}
}
