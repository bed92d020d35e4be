package fastpath

import (
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// A port that went and came again has another index, whether the old one was noted before or is
// noted afterwards. Ports that are only added take nothing away.
func TestAnIndexEndsWithItsPort(t *testing.T) {
	for _, c := range []struct {
		name  string
		steps [][]int // the endpoints that are wanted, after number 2 alone
		kept  bool
	}{
		{"the same", [][]int{{2}}, true},
		{"more", [][]int{{1, 2}, {1, 2, 3}}, true},
		{"gone", [][]int{{1}}, false},
		{"gone and back", [][]int{{}, {2}}, false},
	} {
		for _, late := range []bool{false, true} {
			var f forwarding
			f.use(nil, errUnused)
			want := func(numbers ...int) *network {
				o := datapathtest.Overlay{ID: "n1"}
				for _, n := range numbers {
					o.Endpoints = append(o.Endpoints, datapathtest.Endpoint{N: n, Make: "w"})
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
				t.Errorf("%s, noted late %v: the ports are %v", c.name, late, ports)
			}
		}
	}
}
