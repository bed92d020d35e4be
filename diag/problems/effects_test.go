package problems

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay/problem"
)

// effect returns the failing connections of a node's web to db on n3.
func effect(node string, cause problem.Cause, severity problem.Severity) problem.Problem {
	return WithClients(problem.Problem{
		Code: problem.ConnectionsFailing, Severity: severity, Subject: problem.Destination("shop", "db"),
		Impact: &problem.Impact{Reason: "why", Failures: []problem.Failure{{
			Network: "shop", Destination: "db", Ports: []uint16{5432}, Cause: cause, Clients: []problem.Subject{problem.WorkloadOn("web", node)},
			Holders: []problem.Subject{problem.WorkloadOn("db", "n3"), problem.Node("n3"), problem.Service("shop", "db")},
		}}},
	})
}

func TestEffectsRaiseTheirCause(t *testing.T) {
	const clients = "connections from web on n1, web on n2 to db:5432 in network shop keep failing"
	found := func(code problem.Code, subject problem.Subject, severity problem.Severity) []problem.Problem {
		return []problem.Problem{problem.New(code, subject, "cause").As(severity)}
	}
	stopped := found(problem.EngineStopped, problem.Subject{}, problem.Warning)

	for name, c := range map[string]struct {
		cause           problem.Cause
		severity        problem.Severity
		onClients, onN3 []problem.Problem
		want            []string
	}{
		"no listed cause": {problem.CauseNoHolder, problem.Outage, nil, nil, []string{"outage connections-failing " + clients + ": why"}},
		"stopped Docker":  {problem.CauseNoHolder, problem.Outage, nil, stopped, []string{"outage engine-stopped cause, and " + clients}},
		"a restart loop": {
			problem.CauseNotListening, problem.Outage, nil, found(problem.RestartLoop, problem.Workload("db"), problem.Warning),
			[]string{"outage restart-loop cause, and " + clients},
		},
		"a dead drained host": {
			problem.CauseHolderDown, problem.Outage, found(problem.NodeUnreachable, problem.Node("n3"), problem.Advice), nil,
			[]string{"outage node-unreachable cause, and " + clients},
		},
		"never lower": {problem.CauseNoHolder, problem.Advice, nil, stopped, []string{"warning engine-stopped cause, and " + clients}},
		"a deeper cause on another node": {
			problem.CauseNoHolder, problem.Outage, found(problem.ServiceDown, problem.Service("shop", "db"), problem.Outage), stopped,
			[]string{"outage engine-stopped cause, and " + clients, "outage service-down cause, and " + clients},
		},
		"a denial beside stopped Docker": {
			problem.CauseDenied, problem.Outage, nil, stopped, []string{"outage connections-failing " + clients + ": why", "warning engine-stopped cause"},
		},
		"another workload's loop": {
			problem.CauseNoHolder, problem.Outage, nil, found(problem.RestartLoop, problem.Workload("mail"), problem.Warning),
			[]string{"outage connections-failing " + clients + ": why", "warning restart-loop cause"},
		},
	} {
		var reports []problem.NodeReport
		for node, all := range map[string][]problem.Problem{
			"n1": append(slices.Clip(c.onClients), effect("n1", c.cause, c.severity)),
			"n2": append(slices.Clip(c.onClients), effect("n2", c.cause, c.severity)),
			"n3": c.onN3,
		} {
			var list List
			list.Update(time.Unix(1, 0), node, Found{Added: all}, Silences{})
			reports = append(reports, problem.NodeReport{Node: node, Problems: list.Update(time.Unix(60, 0), node, Found{Added: all}, Silences{}).Problems})
		}

		var got []string
		for _, e := range Merge(reports) {
			got = append(got, fmt.Sprint(e.Severity, " ", e.Code, " ", e.Text))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s:\n got %q\nwant %q", name, got, c.want)
		}
	}
}

func TestSilencedCauseSilencesItsEffect(t *testing.T) {
	var silences Silences
	silences.AddLabels(problem.Node("n3"), map[string]string{problem.LabelSilence: "node-unreachable"})
	dead := problem.New(problem.NodeUnreachable, problem.Node("n3"), "dead")

	for name, c := range map[string]struct {
		found []problem.Problem
		want  int
	}{
		"its effect":             {[]problem.Problem{dead, effect("n1", problem.CauseHolderDown, problem.Outage)}, 0},
		"another effect":         {[]problem.Problem{dead, effect("n1", problem.CauseDenied, problem.Outage)}, 1},
		"a cause that is absent": {[]problem.Problem{effect("n1", problem.CauseNoHolder, problem.Outage)}, 1},
	} {
		if got := new(List).Update(time.Unix(1, 0), "n1", Found{Added: c.found}, silences).Problems; len(got) != c.want {
			t.Errorf("%s: got %v, want %d entries", name, got, c.want)
		}
	}
}
