package plan

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Node B has two endpoints and gets one copy. Node C has none and gets none.
func TestMulticastFloodsOncePerNode(t *testing.T) {
	v := view()
	v.with(blue, func(n *Network) {
		n.Options = map[string]string{overlay.OptionMulticast: "true"}
		n.Remote = append(n.Remote, &overlay.Claim{Record: overlay.Record{Owner: nodeB, Endpoint: "e3", MAC: overlay.MAC{2, 0, 0, 0, 0, 3}}})
	})
	var flooded []netip.Addr
	for _, f := range Build(v).FDB {
		if f.IsFlood() {
			flooded = append(flooded, f.VTEP)
		}
	}
	if want := []netip.Addr{v.Nodes[nodeB].DataPath()}; !slices.Equal(flooded, want) {
		t.Errorf("frames are flooded to %v, want %v", flooded, want)
	}
}

func TestChangedBandwidthIsPlanned(t *testing.T) {
	var p Planner
	p.Build(view())
	v := view()
	v.Local[0].Bandwidth = overlay.Bandwidth{In: overlay.Limit{Rate: 8e6}, Out: overlay.Limit{Rate: 16e3}}
	c := p.Build(v)
	shapers := map[string]datapath.Shaper{}
	for _, l := range c.Links {
		shapers[l.Name] = l.Shaper
	}
	if got := shapers[PortName(web)]; got.Rate != 1e6 || got.Burst != 20e3 {
		t.Errorf("the port's shaper is %+v", got)
	}
	if got := shapers[c.SourceGuards[0].Shaper]; got.Rate != 2e3 || got.Burst < 1464 {
		t.Errorf("the outbound shaper is %+v, want a burst of at least one frame", got)
	}
}
