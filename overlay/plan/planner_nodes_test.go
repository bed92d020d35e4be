package plan

import (
	"maps"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestPlannerPlansOnlyTheNetworksOfAChangedNode(t *testing.T) {
	for name, tc := range map[string]struct {
		node    overlay.NodeID
		change  func(*overlay.NodeRecord)
		planned int
	}{
		"this node":         {nodeA, func(r *overlay.NodeRecord) { r.MTU = 1400 }, 3},
		"a backend's node":  {nodeB, func(r *overlay.NodeRecord) { r.Hello = overlay.Hello{}; r.MTU = 1400 }, 3},
		"a participant":     {nodeC, func(r *overlay.NodeRecord) { r.DataPath4 = r.DataPath4.Next() }, 1},
		"a new node":        {"new", func(r *overlay.NodeRecord) { r.MTU = 1400 }, 0},
		"a displayed field": {nodeA, func(r *overlay.NodeRecord) { r.Number++; r.FastPath = "off" }, 0},
	} {
		v := denseView(3)
		for id, n := range v.Networks {
			if n.Participants = []overlay.NodeID{nodeA}; id == v.Local[0].Network {
				n.Participants = append(n.Participants, nodeC)
			}
			v.Networks[id] = n
		}
		var p Planner
		p.Build(v)
		before, record := partsOf(&p), v.Nodes[tc.node]
		tc.change(&record)
		v.Nodes = maps.Clone(v.Nodes)
		v.Nodes[tc.node] = record
		if got, want := p.Build(v), Build(v); !equalConfigs(got, want) {
			t.Errorf("%s: got\n%+v\nwant\n%+v", name, got, want)
		}
		planned := 0
		for id := range before {
			if partsOf(&p)[id] != before[id] {
				planned++
			}
		}
		if planned != tc.planned {
			t.Errorf("%s: %d networks were planned again, want %d", name, planned, tc.planned)
		}
	}
}
