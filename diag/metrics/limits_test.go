package metrics

import (
	"maps"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
)

func TestLimitsAreSummedByKind(t *testing.T) {
	c := agent.Counts{Limited: true, Network: overlay.Network{NetworkSpec: overlay.NetworkSpec{
		Name: "lan", Driver: overlay.DriverOverlay, Options: map[string]string{overlay.OptionMulticast: "true"},
	}}}
	k := &fake{shaped: map[string]uint64{"ep-1": 1, "ep-2": 2, "out1": 10}, flooded: map[string]uint64{"ep-1": 100}}
	all := totals{previous: map[source]sample{}}
	all.begin()
	readLimits(k, datapath.NS{}, c, &all)
	want := map[seriesKey]uint64{{limitDropped, "lan\x00in"}: 3, {limitDropped, "lan\x00out"}: 10, {limitDropped, "lan\x00multicast"}: 100}
	if !maps.Equal(all.sums, want) {
		t.Errorf("sums = %v, want %v", all.sums, want)
	}
}
