package fastpath

import (
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// A recreated port has a new index, so the old one must be forgotten, whether it was recorded
// before or after the change. Adding ports invalidates nothing.
func TestRemovedPortForgetsIndex(t *testing.T) {
	for _, c := range []struct {
		name  string
		steps [][]int // successive sets of desired endpoints, starting from {2}
		kept  bool
	}{
		{"unchanged", [][]int{{2}}, true},
		{"port added", [][]int{{1, 2}, {1, 2, 3}}, true},
		{"port removed", [][]int{{1}}, false},
		{"port removed and added again", [][]int{{}, {2}}, false},
	} {
		for _, late := range []bool{false, true} {
			var f forwarding
			f.use(nil, errUnused)
			want := func(numbers ...int) *network {
				o := datapathtest.Overlay{ID: "n1"}
				for _, n := range numbers {
					o.Endpoints = append(o.Endpoints, datapathtest.Endpoint{N: n, NetnsName: "w"})
				}
				return f.follow(func() *datapath.Config { return new(o.Config()) }).networks[o.NS()]
			}
			n := want(2)
			found := []*attached{{of: n, ports: map[link]int32{n.ports[0]: 7}}}
			if !late {
				f.setAttached(found)
			}
			for _, step := range c.steps {
				want(step...)
			}
			if late {
				f.setAttached(found)
			}
			if ports := f.view.ports(); (len(ports) == 1) != c.kept {
				t.Errorf("%s, recorded late %v: ports = %v", c.name, late, ports)
			}
		}
	}
}
