package main

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

func TestStatusVerdict(t *testing.T) {
	type list = []problem.Problem
	drained := problem.Problem{Code: problem.WorkloadDrained, Severity: problem.Advice, Text: "drained"}
	stopped := problem.Problem{Code: problem.EngineStopped, Severity: problem.Warning}
	unchecked := problem.Problem{Code: problem.NotChecked, Severity: problem.Warning}
	peers := []overlay.PeerStatus{{}}

	for want, s := range map[string]overlay.Status{
		"ok on this node":             {ProblemList: list{drained}, Problems: []string{"drained"}},
		"ok on this node; 2 silenced": {ProblemList: list{}, Silenced: 2},
		"ok on this node; for all nodes, run `heddle doctor --cluster`":              {ProblemList: list{}, Peers: peers, Role: overlay.Manager},
		"ok on this node; for all nodes, run `heddle doctor --cluster` on a manager": {ProblemList: list{}, Peers: peers, Role: overlay.Worker},
		"outage on this node: engine-stopped":                                        {ProblemList: list{stopped.As(problem.Outage), stopped, drained}},
		"warning on this node: engine-stopped":                                       {ProblemList: list{stopped, unchecked}},
		"unknown on this node: a check did not run":                                  {ProblemList: list{unchecked.As(problem.Advice)}},
		"unknown on this node: a fault is not confirmed yet":                         {ProblemList: list{}, Problems: []string{"no backend"}},
	} {
		if got := statusVerdict(s); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestStatusPrintsEachProblemOnce(t *testing.T) {
	var out strings.Builder
	(&cli{out: &out}).printProblems(overlay.Status{
		Problems: []string{"n2 is down; ask doctor", "n3 is down; ask doctor", "n30 is down; ask doctor"},
		ProblemList: []problem.Problem{
			{Code: "a", Severity: problem.Outage, Text: "n3 is down, and connections fail", Remedy: "start it"},
			{Code: "b", Severity: problem.Warning, Text: "n2 is down", Remedy: "start it"},
		},
	})
	const want = `
problems
  n3 is down, and connections fail; start it [outage: a]
  n2 is down; start it [warning: b]
  n30 is down; ask doctor
`
	if out.String() != want {
		t.Errorf("got:%s\nwant:%s", &out, want)
	}
}
