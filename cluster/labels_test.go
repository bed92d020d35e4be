package cluster

import (
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// Labels are updated together with a node's other settings, and listed.
func TestNodeLabels(t *testing.T) {
	a, tok := newCluster(t)
	b := join(t, a, "n2", tok.Token)
	var row overlay.NodeRow
	if err := a.do("PATCH", "/v1/nodes/n2", overlay.NodeUpdate{
		Availability: overlay.Pause, Labels: map[string]string{"rack": "a4", "old": ""},
	}, &row); err != nil || row.Labels["rack"] != "a4" || row.Availability != overlay.Pause {
		t.Errorf("update returned %+v, %v; want a paused node with rack=a4", row, err)
	}
	if err := a.do("PATCH", "/v1/nodes/n2", overlay.NodeUpdate{DropLabels: []string{"old"}}, nil); err != nil {
		t.Error(err)
	}
	var all []overlay.NodeRow
	if err := a.do("GET", "/v1/nodes", nil, &all); err != nil || fmt.Sprint(all[0].Labels, all[1].Labels) != "map[] map[rack:a4]" {
		t.Errorf("list returned %+v, %v; want only rack=a4, on n2", all, err)
	}
	err := a.do("PATCH", "/v1/nodes/n2", overlay.NodeUpdate{
		Availability: overlay.Active, Labels: map[string]string{strings.Repeat("k", 129): ""},
	}, nil)
	if now := a.clusterState().Nodes[b.id.Node].Availability; overlay.KindOf(err) != overlay.Invalid || now != overlay.Pause {
		t.Errorf("a label that is too long: %v; availability = %s", err, now)
	}
}

func TestInvalidNodeUpdateChangesNothing(t *testing.T) {
	a, _ := newCluster(t)
	labels := map[string]string{"rack": "a4"}
	for _, u := range []overlay.NodeUpdate{
		{Labels: labels, Availability: "asleep"},
		{Labels: labels, Availability: overlay.Pause, Role: "king"},
	} {
		if err := a.do("PATCH", "/v1/nodes/n1", u, nil); overlay.KindOf(err) != overlay.Invalid {
			t.Errorf("%+v: got %v, want kind Invalid", u, err)
		}
		var all []overlay.NodeRow
		if err := a.do("GET", "/v1/nodes", nil, &all); err != nil || len(all[0].Labels) > 0 || all[0].Availability != overlay.Active {
			t.Errorf("%+v left the nodes as %+v, %v", u, all, err)
		}
	}
}
