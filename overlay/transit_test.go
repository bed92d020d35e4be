package overlay

import (
	"net/netip"
	"testing"
)

func TestActiveTransitSubnet(t *testing.T) {
	current, old := NodeRecord{Hello: Hello{Reads: Reads()}}, nodeRecord()
	set := Params{TransitSubnet: DefaultTransitSubnet}
	for _, c := range []struct {
		name   string
		params Params
		other  NodeRecord
		want   netip.Prefix
	}{
		{"new cluster", set, current, DefaultTransitSubnet},
		{"upgraded cluster", Params{}, current, LegacyTransitSubnet},
		{"old worker in a new cluster", set, old, LegacyTransitSubnet},
	} {
		if got := c.params.ActiveTransitSubnet(map[NodeID]NodeRecord{nodeA: current, nodeB: c.other}); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}
