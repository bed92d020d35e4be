package rows

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestPublicPeers(t *testing.T) {
	addrs := map[overlay.NodeID]string{"self": "203.0.113.1", "cloud": "203.0.113.2", "lan": "10.0.0.2", "vpn": "100.64.0.2"}
	nodes := map[overlay.NodeID]overlay.Node{"unknown": {Name: "unknown"}}
	for id := range addrs {
		nodes[id] = overlay.Node{Name: string(id)}
	}
	got := PublicPeers("self", nodes, func(id overlay.NodeID) (overlay.NodeRecord, bool) {
		a, err := netip.ParseAddr(addrs[id])
		return overlay.NodeRecord{DataPath4: a}, err == nil
	})
	if want := []string{"cloud (203.0.113.2)"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
