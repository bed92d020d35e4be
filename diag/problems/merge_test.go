package problems

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay/problem"
)

func TestMergeJoinsOnlyWhatOneRemedyFixes(t *testing.T) {
	rule := func(handle int) problem.Problem {
		return problem.New(problem.HostFirewall, problem.Subject{}, "a rule drops").Fix("run `nft delete rule handle %d`", handle)
	}
	replica := func(of, name, node, text, remedy string) problem.Problem {
		subject := problem.Subject{Kind: problem.KindWorkload, Name: name, Node: node}
		return problem.Problem{Code: problem.NotListening, Subject: subject, ReplicaOf: of, Text: name + " on " + node + " " + text, Remedy: remedy}
	}
	failing := func(text string) problem.Problem {
		return problem.New(problem.ConnectionsFailing, problem.Destination("shop", "db"), "%s", text)
	}

	for name, c := range map[string]struct {
		n1, n2, n3 []problem.Problem
		want       []string
	}{
		"different rule handles": {
			n1: []problem.Problem{rule(4)}, n2: []problem.Problem{rule(7)}, n3: []problem.Problem{rule(4)},
			want: []string{"[n1 n3] a rule drops; run `nft delete rule handle 4`", "[n2] a rule drops; run `nft delete rule handle 7`"},
		},
		"one destination": {
			n1: []problem.Problem{failing("from a")}, n2: []problem.Problem{failing("from b, c")},
			want: []string{"[n1 n2] from b, c"},
		},
		"one mistake in three replicas": {
			n1: []problem.Problem{replica("shop/web", "web", "n1", "has web at 10.0.0.1:81", "fix it"), replica("shop/web", "web2", "n1", "has web at 10.0.0.2:81", "fix it")},
			n2: []problem.Problem{replica("shop/web", "web", "n2", "has web at 10.0.0.3:81", "fix it")},
			want: []string{"[n1 n2] web2 on n1 has web at 10.0.0.2:81 " +
				"(replicas of shop/web with this problem: web on n1, web2 on n1, web on n2); fix it"},
		},
		"a command for each replica": {
			n1: []problem.Problem{replica("shop/web", "a", "n1", "exits", "run `docker logs a`")},
			n2: []problem.Problem{replica("shop/web", "b", "n2", "exits", "run `docker logs b`")},
			want: []string{"[n1 n2] a on n1 exits (replicas of shop/web with this problem: a on n1, b on n2); " +
				"on n1, run `docker logs a`; do the same for the other replicas"},
		},
		"one replica has the clients": {
			n1: []problem.Problem{replica("shop/web", "web", "n1", "exits", "")},
			n2: []problem.Problem{withEffect(replica("shop/web", "web", "n2", "exits", ""), problem.Outage, problem.Failure{
				Network: "shop", Destination: "web", Clients: []problem.Subject{{Name: "proxy", Node: "n2"}},
			})},
			want: []string{"[n1 n2] web on n2 exits, and connections from proxy on n2 to web in network shop keep failing " +
				"(replicas of shop/web with this problem: web on n1, web on n2)"},
		},
		"two mistakes": {
			n1:   []problem.Problem{replica("shop/web", "web", "n1", "has 127.0.0.1:80", "")},
			n2:   []problem.Problem{replica("shop/web", "web", "n2", "has 10.0.0.2:80", "")},
			want: []string{"[n1] web on n1 has 127.0.0.1:80", "[n2] web on n2 has 10.0.0.2:80"},
		},
		"two projects, and no service": {
			n1:   []problem.Problem{replica("shop/web", "web", "n1", "exits", ""), replica("", "job", "n1", "exits", "")},
			n2:   []problem.Problem{replica("blog/web", "web", "n2", "exits", ""), replica("", "job", "n2", "exits", "")},
			want: []string{"[n1] job on n1 exits", "[n2] job on n2 exits", "[n1] web on n1 exits", "[n2] web on n2 exits"},
		},
	} {
		var got []string
		for _, e := range Merge([]problem.NodeReport{{Node: "n1", Problems: c.n1}, {Node: "n2", Problems: c.n2}, {Node: "n3", Problems: c.n3}}) {
			got = append(got, fmt.Sprintf("%v %s", e.Nodes, e))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		if own := new(List).Update(began, "n1", Found{Added: c.n1}, Silences{}).Problems; len(own) != len(c.n1) {
			t.Errorf("%s: the node's own list has %v, want %d entries", name, own, len(c.n1))
		}
	}
}

func TestConfirmed(t *testing.T) {
	suspicion := func(text string) problem.Problem {
		return problem.Problem{Code: problem.InvalidLabel, Subject: problem.Network("shop"), Text: text, Witnesses: 2}
	}
	var reports []problem.NodeReport
	for node, found := range map[string][]problem.Problem{"n1": {suspicion("typo"), suspicion("used on n2")}, "n2": {suspicion("typo")}} {
		view := new(List).Update(time.Now(), node, Found{Added: found}, Silences{})
		if len(view.Problems) > 0 {
			t.Errorf("%s lists %v on its own", node, view.Problems)
		}
		reports = append(reports, problem.NodeReport{Node: node, Problems: view.Suspected})
	}
	if got := Merge(Confirmed(reports)); len(got) != 1 || got[0].Text != "typo" {
		t.Errorf("got %v", got)
	}
}
