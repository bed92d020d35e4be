//go:build linux

package doctor

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/diag/capacity"
	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Scripts gate on the findings and on the exit code, so a new kind of problem changes neither.
func TestNewCodesAddNoFindings(t *testing.T) {
	r := healthy()
	for _, code := range []problem.Code{problem.NotListening, problem.ProxyRoutes, problem.PolicyClosesPort, problem.NamespaceLost} {
		r.Problems.Raw = append(r.Problems.Raw, problem.New(code, problem.Workload("web"), "down").As(problem.Outage))
	}
	if got, want := Findings(r), Findings(healthy()); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestOnlyRetriedStartsHaveAFinding(t *testing.T) {
	for _, retried := range []bool{false, true} {
		r := healthy()
		r.Problems.Raw = []problem.Problem{{Code: problem.StartFailed, Subject: problem.Workload("web"), Retried: retried}}
		isFailed := func(f overlay.Finding) bool { return f.Name == "container engine" && f.Verdict == overlay.Problem }
		if got := slices.ContainsFunc(Findings(r), isFailed); got != retried {
			t.Errorf("retried is %t, but the finding's presence is %t", retried, got)
		}
	}
}

func TestChecksFeedTheList(t *testing.T) {
	for entries, want := range map[int]string{10: "", 850: "table-full warning", 990: "table-full "} {
		k := Kernel{Usage: capacity.Usage{Conntrack: make([]capacity.Conntrack, 1)}}
		k.Conntrack[0].Entries, k.Conntrack[0].Limit = entries, 1000
		got := ""
		for _, p := range listedConntrack(k).problems() {
			got += fmt.Sprintf("%s %s", p.Code, p.Severity)
		}
		if got != want {
			t.Errorf("with %d entries: got %q, want %q", entries, got, want)
		}
	}
}

func TestSplitClientsNeedARate(t *testing.T) {
	for _, c := range []struct{ rejected, accepted, want int }{{2, 100, 0}, {6, 7000, 0}, {166, 15000, 1}} {
		if got := splitClients(Workloads{SplitClients: []SplitClient{{Rejected: c.rejected, Accepted: c.accepted}}}); len(got) != c.want {
			t.Errorf("%d of %d connections collide: got %+v, want %d findings", c.rejected, c.accepted, got, c.want)
		}
	}
}

func TestSilencedProblemIsNotOK(t *testing.T) {
	r := healthy()
	r.Problems.Silenced = []problem.Problem{{Code: problem.DuplicateIdentifier}}
	for _, f := range Findings(r) {
		if f.Name == "MACs and keys" {
			t.Errorf("got %+v, want no result of that check", f)
		}
	}
}

func TestServiceWithoutBackends(t *testing.T) {
	about := func(code problem.Code, name string) []problem.Problem {
		return []problem.Problem{{Code: code, Subject: problem.Service("blue", name)}}
	}
	for name, c := range map[string]struct {
		view      problems.View
		mayBeDown bool
		fix       string // "" if there is no finding
	}{
		"new":                     {view: problems.View{Raw: about(problem.ServiceEmpty, "shop")}, fix: "heddle attach "},
		"finished":                {view: problems.View{Raw: about(problem.ServiceDown, "shop")}, fix: "heddle service rm blue/shop "},
		"silenced":                {view: problems.View{Silenced: about(problem.ServiceDown, "shop")}},
		"silenced, on a new node": {view: problems.View{Raw: about(problem.ServiceEmpty, "shop")}, mayBeDown: true},
		"another is silenced":     {view: problems.View{Silenced: about(problem.ServiceDown, "blog")}, fix: "heddle attach "},
	} {
		r := healthy()
		r.Workloads.Services = []Service{{Name: "shop", Network: "blue", MayBeDown: c.mayBeDown}}
		r.addListed(c.view)
		if got := backends(*r.Workloads); len(got) != min(len(c.fix), 1) || len(got) > 0 && !strings.HasPrefix(got[0].Mend, c.fix) {
			t.Errorf("%s: got %+v, want the fix %q", name, got, c.fix)
		}
	}
}
