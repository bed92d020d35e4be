package metrics

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

func TestSeriesForOutagesAndDrainedNodes(t *testing.T) {
	f := &fake{peers: []overlay.PeerStatus{{Node: "2", Name: "n2", State: "dead"}, {Node: "3", Name: "n3", State: "dead"}}}
	m := New(func() Node {
		n := f.node()
		n.Member.ClusterState.Nodes = map[overlay.NodeID]overlay.Node{
			n.Self: {Name: "n1"}, "2": {Availability: overlay.Drain}, "3": {Availability: overlay.Active},
		}
		return n
	})
	m.Problems = func(context.Context) []problem.Problem {
		return []problem.Problem{
			{Code: problem.RestartLoop, Severity: problem.Outage, Impact: &problem.Impact{}},
			{Code: problem.ConnectionsFailing, Severity: problem.Warning, Impact: &problem.Impact{}},
			{Code: problem.LastResort, Severity: problem.Outage, Subject: problem.Service("shop", "db")},
			{Code: problem.NoLeader, Severity: problem.Warning, Since: time.Now()},
		}
	}

	text := read(t, m.Handler())
	expect(t, text,
		`heddle_problems{code="restart-loop",severity="outage"} 1`,
		`heddle_service_problem_info{network="shop",service="db",severity="outage"} 1`,
		`heddle_node_info{name="n1"} 1`, `heddle_drained_peer_info{peer="n2",state="dead"} 1`, `heddle_peers{state="dead"} 2`)
	for prefix, want := range map[string]int{"heddle_drained_peer_info": 1, `heddle_problems{code="no-leader"`: 0} {
		if got := strings.Count(text, "\n"+prefix); got != want {
			t.Errorf("got %d series of %s, want %d", got, prefix, want)
		}
	}
}
