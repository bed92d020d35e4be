//go:build linux

package trace

import (
	"context"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/diag/failing"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// No remedy joins another project's network.
func TestRemedyStaysInProject(t *testing.T) {
	in := func(project string, e overlay.Endpoint, aliases ...string) overlay.Endpoint {
		e.Labels, e.Aliases = map[string]string{"com.docker.compose.project": project}, aliases
		return e
	}
	view := overlay.Copy{Endpoints: []overlay.Endpoint{
		in("shop", endpoint("web", "n1", "shop", "10.0.0.2")),
		in("shop", endpoint("shop-queue-1", "n1", "back", "10.2.0.2"), "queue"),
		in("blog", endpoint("blog-db-1", "n2", "blog", "10.1.0.9"), "db", "cache"),
	}, Nodes: []overlay.NodeRow{{ID: "n3", Name: "n3", Status: "down"}}}
	last := map[string]failing.Holder{"shop/cache": {Workload: "shop-cache-1", Node: "n3"}}
	stopped := tracing.Absence{Container: "shop-db-1", Node: "n2", Reason: "is stopped", Command: "docker start shop-db-1", IsOwn: true}
	fromOlderNode := []tracing.Absence{
		{Container: "blog-db-1", Node: "n3", Reason: "is not in network shop", Command: "docker network connect shop blog-db-1"},
		{Container: "wiki-db-1", Node: "n3", Reason: "is stopped", Command: "docker start wiki-db-1"},
	}

	for name, tt := range map[string]struct {
		to       string
		absences []tracing.Absence
		want     string
	}{
		"its own is stopped":     {"db", append(fromOlderNode, stopped), "run `docker start shop-db-1` there"},
		"a stopped one first":    {"db", []tracing.Absence{{Container: "shop-db-2", Code: problem.OutsideNetwork, IsOwn: true}, stopped}, "docker start shop-db-1"},
		"its own is removed":     {"db", fromOlderNode, "start the db that belongs in shop"},
		"another's, by its name": {"blog-db-1", nil, "may be another project's"},
		"its own ran elsewhere":  {"cache", nil, "it last ran as shop-cache-1 on n3, which is unreachable"},
		"its own, elsewhere":     {"queue", nil, "use `heddle attach`"},
	} {
		tracer := Tracer{
			Absences:   func(context.Context, tracing.NameQuery) []tracing.Absence { return tt.absences },
			LastHolder: func(network, name string) failing.Holder { return last[network+"/"+name] },
			Node:       func(overlay.NodeID) rpc.Inspector { return hungNode{} },
		}
		if _, err := tracer.Trace(t.Context(), view, tracing.Request{From: "web", To: tt.to}); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", name, err, tt.want)
		}
	}
}

// A service without backends gets the remedy of the list of problems, and keeps its finding.
func TestEmptyServiceHasTheListsRemedy(t *testing.T) {
	s := emptyService{network: "shop", name: "db", last: services.LastBackend{Workload: "db-1", Node: "n2"}}
	stopped := &tracing.Absence{Container: "db-1", Node: "n2", Reason: "is stopped", Command: "docker start db-1"}
	for want, last := range map[string]holder{
		"docker start db-1   # on n2":            {report: &tracing.HolderReport{Absence: stopped}},
		"systemctl start docker   # on n2":       {report: &tracing.HolderReport{IsEngineStopped: true}},
		"heddle service ps shop/db   # start n2": {node: holderNode{isDown: true}},
	} {
		last.name, last.node.name = "db-1", "n2"
		got := s.fault(tracing.Stage{}, failure{last: last})
		if got.Found != "service db has no backends; the last one was db-1 on n2" || !strings.HasPrefix(got.Mend, want) {
			t.Errorf("got %+v, want the fix %q", got, want)
		}
	}
}
