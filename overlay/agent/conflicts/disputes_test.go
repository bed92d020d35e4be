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
	keyed := func(keys ...byte) overlay.NodeRecord {
		r := overlay.NodeRecord{WireGuard: &overlay.WireGuard{}}
		for i, k := range keys {
			r.WireGuard.Tunnels[i].Key[0] = k
		}
		return r
	}
	for _, tt := range []struct {
		name  string
		nodes map[overlay.NodeID]overlay.NodeRecord
		out   overlay.NodeID
	}{
		{"two keys each", map[overlay.NodeID]overlay.NodeRecord{
			other: keyed(1, 2),
			self:  keyed(3, 4),
		}, ""},
		{"one takes another's", map[overlay.NodeID]overlay.NodeRecord{
			other: keyed(1, 2),
			self:  keyed(3, 4), third: keyed(5, 2),
		}, third},
		{"one takes this node's", map[overlay.NodeID]overlay.NodeRecord{
			other: keyed(1, 2),
			self:  keyed(3, 4), third: keyed(4, 5),
		}, third},
		{"this node takes another's", map[overlay.NodeID]overlay.NodeRecord{
			other: keyed(1, 2),
			self:  keyed(1, 4),
		}, other},
		{"the keys are rotated", map[overlay.NodeID]overlay.NodeRecord{
			other: keyed(1, 6),
			self:  keyed(7, 8),
		}, ""},
	} {
		for id, r := range k.Undisputed(NewReport(self, &overlay.ClusterState{}), maps.Clone(tt.nodes)) {
			if (r.WireGuard == nil) != (id == tt.out) {
				t.Errorf("%s: node %s has %v", tt.name, id.Short(), r.WireGuard)
			}
		}
	}
}
