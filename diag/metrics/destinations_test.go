package metrics

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay/problem"
)

func TestFailingDestinations(t *testing.T) {
	entry := func(code problem.Code, age time.Duration, severity, ofFailure problem.Severity, name string) problem.Problem {
		failure := problem.Failure{Network: "shop", Destination: name, Severity: ofFailure}
		return problem.Problem{Code: code, Severity: severity, Since: time.Now().Add(-age), Impact: &problem.Impact{Failures: []problem.Failure{failure}}}
	}
	all := []problem.Problem{
		entry(problem.NodeUnreachable, 0, problem.Outage, problem.Outage, "db"),
		entry(problem.NotListening, time.Hour, problem.Outage, problem.Warning, "traces"),
		entry(problem.ConnectionsFailing, time.Hour, problem.Outage, problem.Warning, "truncated"),
	}
	for i := range maxNamedDestinations {
		all = append(all, entry(problem.ConnectionsFailing, time.Minute+time.Duration(i)*time.Second, problem.Warning, problem.Warning, fmt.Sprint("d", i)))
	}
	m := New((&fake{}).node)
	m.Problems = func(context.Context) []problem.Problem { return all }

	text := read(t, m.Handler())
	expect(t, text,
		`heddle_failing_destinations{code="node-unreachable",destination="db",network="shop",severity="outage"} 1`,
		`heddle_failing_destinations{code="not-listening",destination="traces",network="shop",severity="warning"} 1`,
		`heddle_failing_destinations{code="connections-failing",destination="",network="",severity="outage"} 1`,
		`heddle_failing_destinations{code="connections-failing",destination="d3",network="shop",severity="warning"} 1`,
		`heddle_failing_destinations{code="connections-failing",destination="",network="",severity="warning"} 3`)
	if got := strings.Count(text, "\nheddle_failing_destinations"); got != maxNamedDestinations+2 {
		t.Errorf("got %d series", got)
	}
}
