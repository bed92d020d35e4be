package problems

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay/problem"
)

var (
	began = time.Unix(1000, 0)
	web   = problem.Service("shop", "web")
)

func codes(all []problem.Problem) string {
	var names []string
	for _, p := range all {
		names = append(names, string(p.Code))
	}
	return strings.Join(names, " ")
}

func TestListDatesAndClearsProblems(t *testing.T) {
	var list List
	full := func(text string) Found {
		return Found{Added: problem.FromMessages(problem.TableFull, problem.Subject{}, text)}
	}
	list.Update(began, "n1", full("990 entries"), Silences{})
	view := list.Update(began.Add(time.Minute), "n1", full("995 entries"), Silences{})
	if p := view.Problems[0]; !p.Since.Equal(began) || p.Severity != problem.Outage || p.Remedy == "" || view.Lines != nil {
		t.Errorf("got %#v, want an outage with a remedy since the first reading, and no released line", view)
	}

	if view = list.Update(began, "n1", Found{}, Silences{}); view.Problems == nil || len(view.Problems) > 0 {
		t.Errorf("after the repair: got %#v, want an empty list", view.Problems)
	}
	again := began.Add(time.Hour)
	if p := list.Update(again, "n1", full("990 entries"), Silences{}).Problems[0]; !p.Since.Equal(again) {
		t.Errorf("the second incident began at %v, want %v", p.Since, again)
	}
}

func TestInterruptedReadingKeepsStartTimes(t *testing.T) {
	var list List
	lost := Found{Added: problem.FromMessages(problem.NamespaceLost, problem.Workload("db"), "lost")}
	list.Update(began, "n1", lost, Silences{})
	list.Update(began.Add(time.Minute), "n1", Found{IsPartial: true}, Silences{})
	if p := list.Update(began.Add(time.Hour), "n1", lost, Silences{}).Problems[0]; !p.Since.Equal(began) {
		t.Errorf("the problem began at %v, want %v", p.Since, began)
	}
}

// The first reading, as by cron, already knows how long a service has been down.
func TestReplacementIsNoOutage(t *testing.T) {
	down := problem.Problem{Code: problem.ServiceDown, Subject: web, Text: "down", Since: began}
	for age, want := range map[time.Duration]string{SettleTime / 2: "", SettleTime: "service-down"} {
		view := new(List).Update(began.Add(age), "n1", Found{Released: []problem.Problem{down}}, Silences{})
		if codes(view.Problems) != want || !slices.Equal(view.Lines, []string{"down"}) {
			t.Errorf("after %v: got %q and the lines %q, want %q and the released line", age, codes(view.Problems), view.Lines, want)
		}
	}
}

func TestSilences(t *testing.T) {
	found := Found{Released: []problem.Problem{
		{Code: problem.ServiceDown, Subject: web, Since: began}, {Code: problem.NamespaceLost, Subject: problem.Workload("db")},
	}}
	for name, c := range map[string]struct {
		subject     problem.Subject
		label, want string
		configured  []problem.Code
	}{
		"the service":       {subject: web, label: "last-resort, service-down", want: "namespace-lost"},
		"its network":       {subject: problem.Network("shop"), label: "service-down", want: "namespace-lost"},
		"another service":   {subject: problem.Service("blog", "web"), label: "service-down", want: "service-down namespace-lost"},
		"the workload":      {subject: problem.Subject{Kind: problem.KindWorkload, Name: "db", Node: "n1"}, label: "namespace-lost", want: "service-down"},
		"a misspelled code": {subject: web, label: "servicedown", want: "service-down namespace-lost invalid-label"},
		"the configuration": {configured: []problem.Code{problem.NamespaceLost}, want: "service-down"},
	} {
		silences := Silences{Everywhere: c.configured}
		silences.AddLabels(c.subject, map[string]string{problem.LabelSilence: c.label})
		if got := codes(new(List).Update(began.Add(time.Hour), "n1", found, silences).Problems); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestMergeHasOneEntryForOneCause(t *testing.T) {
	about := func(code problem.Code, subject problem.Subject, text string) problem.Problem {
		kind, _ := KindOf(code)
		return problem.Problem{Code: code, Severity: kind.Severity, Subject: subject, Text: text}
	}
	blocked := func(from, to string) problem.Problem {
		return Blocked(problem.Sender{Node: from}, to, "4789/udp").As(problem.Outage)
	}
	impaired := func(peer string) problem.Problem { return about(problem.PathImpaired, problem.Node(peer), "impaired") }
	rule := problem.Problem{Code: problem.HostFirewall, Severity: problem.Warning, Text: "a rule", Port: "4789/udp"}
	var own problem.Subject

	for name, c := range map[string]struct {
		n1, n2, n3 []problem.Problem
		want       []string // prefixes
	}{
		"a service": {
			n1:   []problem.Problem{about(problem.ServiceDown, web, "down").As(problem.Warning)},
			n2:   []problem.Problem{about(problem.ServiceDown, web, "down on n2")},
			n3:   []problem.Problem{about(problem.ServiceEmpty, web, "new")},
			want: []string{"outage [n1 n2] down on n2"},
		},
		"different causes, the worst first": {
			n1:   []problem.Problem{about(problem.CannotSave, own, "full")},
			n2:   []problem.Problem{about(problem.CannotSave, own, "read-only"), about(problem.ServiceDown, web, "down")},
			want: []string{"outage [n2] down", "warning [n1] full", "warning [n2] read-only"},
		},
		"a dead node": {
			n1:   []problem.Problem{about(problem.NodeUnreachable, problem.Node("n3"), "dead")},
			n2:   []problem.Problem{impaired("n3")},
			n3:   NoAnswer("n3", "timeout").Problems,
			want: []string{"warning [n1] dead"},
		},
		"a node that only does not answer": {n3: NoAnswer("n3", "timeout").Problems, want: []string{"warning [n3] node n3 did not answer"}},
		"a firewall before a node": {
			n1:   []problem.Problem{blocked("n1", "n3"), impaired("n3")},
			n3:   []problem.Problem{blocked("n1", "n3"), blocked("n2", "n3"), impaired("n1"), impaired("n2")},
			want: []string{"outage [n1 n3] 4789/udp (VXLAN) is blocked from n1, n2 to n3,"},
		},
		"a firewall behind a node, and a lossy path": {
			n1:   []problem.Problem{blocked("n3", "n1"), impaired("n2")},
			n2:   []problem.Problem{blocked("n3", "n2")},
			want: []string{"outage [n1 n2] 4789/udp (VXLAN) is blocked from n3 to n1, n2,", "warning [n1] impaired"},
		},
		"the host's firewall": {n1: []problem.Problem{blocked("n1", "n3")}, n3: []problem.Problem{rule}, want: []string{"outage [n3] a rule"}},
		"another host's firewall": {
			n1: []problem.Problem{blocked("n1", "n3")}, n2: []problem.Problem{rule},
			want: []string{"outage [n1] 4789/udp", "warning [n2] a rule"},
		},
	} {
		var got []string
		for _, e := range Merge([]problem.NodeReport{{Node: "n1", Problems: c.n1}, {Node: "n2", Problems: c.n2}, {Node: "n3", Problems: c.n3}}) {
			got = append(got, fmt.Sprintf("%s %v %s", e.Severity, e.Nodes, e.Text))
		}
		if !slices.EqualFunc(got, c.want, strings.HasPrefix) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
