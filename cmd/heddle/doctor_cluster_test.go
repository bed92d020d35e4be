package main

import (
	"reflect"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

func TestClusterShowsEachFindingOnce(t *testing.T) {
	warning := func(text string) overlay.Finding { return overlay.Finding{Verdict: overlay.Warning, Found: text} }
	listed := overlay.Finding{Verdict: overlay.Warning, Code: problem.CannotSave}
	got := withoutRepeats([]overlay.Diagnosis{
		{Name: "n1", Findings: []overlay.Finding{listed, warning("shared")}},
		{Name: "n2", Findings: []overlay.Finding{warning("shared"), warning("own")}},
	})
	if want := [][]overlay.Finding{{warning("shared [also on n2]")}, {warning("own")}}; !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// Failing clients have made an outage of a dead node, which is otherwise a warning.
func TestClusterPrintsAndCountsOneCauseOnce(t *testing.T) {
	dead := problem.New(problem.NodeUnreachable, problem.Node("n3"), "node n3 is unreachable").Fix("start its host")
	seenFrom := func(node string, severity problem.Severity) overlay.Diagnosis {
		return overlay.Diagnosis{Name: node, Version: "v1", ProblemList: []problem.Problem{dead.As(severity)}, Findings: []overlay.Finding{{
			Name: "peers", Verdict: overlay.Problem, Found: "n3 refuses connections", Mend: "systemctl start heddle   # on n3",
			Code: dead.Code, Subject: dead.Subject,
		}}}
	}
	n1, n2 := seenFrom("n1", problem.Warning), seenFrom("n2", problem.Outage)

	var out strings.Builder
	if err := (&cli{out: &out}).printDiagnoses([]overlay.Diagnosis{n1, n2}, false); err != nil {
		t.Fatal(err)
	}
	const want = `cluster: outage: 1, warning: 0, advice: 0

outage   node-unreachable  node n3 is unreachable [on n1, n2]
                           → start its host

n1, heddle v1: problem: 1, checks run: 1; use -v to show all
n2, heddle v1: outage: 1, checks run: 1; use -v to show all
`
	if got := strings.ReplaceAll(out.String(), "`", "'"); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	if got := withoutRepeats([]overlay.Diagnosis{n1, n1}); len(got[0]) != 1 || len(got[1]) != 0 {
		t.Errorf("beside a warning, the failed checks are %v; want the first node's", got)
	}
	if checkStrict(n1) != nil || checkStrict(n2) == nil || checkStrict(n1, n2) == nil {
		t.Errorf("--strict gives %v for n1, %v for n2 and %v for both; want a failure whenever n2 is included",
			checkStrict(n1), checkStrict(n2), checkStrict(n1, n2))
	}
}

// After a drained host's reboot, the list has only advice, but the released check fails and sets the exit code.
func TestClusterPrintsEachProblemThatItCounts(t *testing.T) {
	for severity, rows := range map[problem.Severity]int{problem.Advice: 1, problem.Warning: 1, problem.Outage: 0} {
		p := problem.New(problem.EngineSync, problem.Subject{}, "web stays down").As(severity)
		d := overlay.Diagnosis{Name: "n1", ProblemList: []problem.Problem{p}, Findings: []overlay.Finding{
			{Name: "container engine", Verdict: overlay.Problem, Found: p.Text, Code: p.Code},
		}}

		var out strings.Builder
		if err := (&cli{out: &out}).printDiagnoses([]overlay.Diagnosis{d}, false); err != nil {
			t.Fatal(err)
		}
		if got := out.String(); strings.Count(got, "\nproblem  container engine") != rows || strings.Count(got, "problem: 1") != rows {
			t.Errorf("beside %s, want %d rows and that count, got:\n%s", severity, rows, got)
		}
	}
}

func TestClusterListHasWhatAllWitnessesSuspect(t *testing.T) {
	node := func(name string, texts ...string) overlay.Diagnosis {
		d := overlay.Diagnosis{Name: name, ProblemList: []problem.Problem{}}
		for _, text := range texts {
			d.Suspected = append(d.Suspected, problem.Problem{Code: problem.InvalidLabel, Subject: problem.Network("shop"), Text: text, Witnesses: 2})
		}
		return d
	}
	if got := clusterEntries([]overlay.Diagnosis{node("n1", "typo", "used on n2"), node("n2", "typo")}); len(got) != 1 || got[0].Text != "typo" {
		t.Errorf("got %v", got)
	}
}
