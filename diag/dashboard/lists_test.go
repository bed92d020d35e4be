package dashboard

import (
	"encoding/json"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/traffic"
)

func TestChanges(t *testing.T) {
	row := func(s string) json.RawMessage { return json.RawMessage(s) }
	previous := lists{"nodes": {"a": row("1"), "b": row("2")}, "networks": {"x": row("1")}}
	now := lists{"nodes": {"a": row("1"), "c": row("3")}, "networks": {"x": row("1")}}
	want := map[string]change{
		"nodes": {Set: map[string]json.RawMessage{"c": row("3")}, Gone: []string{"b"}},
	}
	if got := changes(previous, now); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestMapMarksWhatIsDownOrRefuses(t *testing.T) {
	s := shop()
	s.Services[0].Publish = []overlay.Publish{{Proto: "tcp", Port: 8080, Target: 80}, {Proto: "tcp", Port: 8081, Target: 81}}
	i := slices.IndexFunc(s.Endpoints, func(e overlay.Endpoint) bool { return e.Name == "shop-web-1" })
	closed := problem.Problem{Code: problem.NotListening, Subject: subjectOf(s.Endpoints[i]), Text: "closed", Port: "81/tcp"}

	for severity, isMarked := range map[problem.Severity]bool{problem.Outage: true, problem.Advice: false} {
		s.Problems = []problems.Entry{{Problem: closed.As(severity)}}
		g := graphOf(s, Snapshot{})
		web := g.groups[serviceGroupID(s.Services[0].ID)]
		if (web.Broken != "") != isMarked || g.edges[edgeEnds{outsideClients.ID, web.ID, "81/tcp"}].Refused != isMarked {
			t.Errorf("%s: the service is %+v, want it and its port marked: %v", severity, web, isMarked)
		}
		for _, e := range g.edges {
			if e.Refused && e.Port != "81/tcp" {
				t.Errorf("%s: the open port %s is marked", severity, e.Port)
			}
		}
	}

	db := s.Endpoints[slices.IndexFunc(s.Endpoints, func(e overlay.Endpoint) bool { return e.Name == "db" })]
	s.Nodes = []overlay.NodeRow{{ID: db.Node, Status: "down"}}
	if g := groupsOf(s); g.groups[g.ofEndpoint[db.ID]].Broken == "" {
		t.Error("a workload on a node that is down is not marked")
	}
}

func TestRates(t *testing.T) {
	at := time.Unix(1000, 0)
	counted := func(after time.Duration, received, sent uint64) []traffic.Reading {
		return []traffic.Reading{{
			Node: "n", At: at.Add(after),
			Endpoints: []traffic.Counters{{Endpoint: "a", Received: received, Sent: sent}},
		}}
	}
	for _, c := range []struct {
		name string
		now  []traffic.Reading
		want map[overlay.EndpointID]rate
	}{
		{"grows", counted(2*time.Second, 100, 300), map[overlay.EndpointID]rate{"a": {45, 140}}},
		{"unchanged", counted(time.Second, 10, 20), map[overlay.EndpointID]rate{}},
		{"a new interface", counted(time.Second, 0, 20), map[overlay.EndpointID]rate{}},
	} {
		if got := rates(c.now, counted(0, 10, 20)); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func TestHistoriesEndAtTheSameMinute(t *testing.T) {
	got := histories([]traffic.Reading{
		{Node: "old", History: []traffic.History{
			{Network: "blue", Received: []uint64{1, 2, 3}, Sent: []uint64{0, 0, 1}},
		}},
		{Node: "new", History: []traffic.History{
			{Network: "blue", Received: []uint64{10}, Sent: []uint64{10}},
		}},
	})
	want := history{[]uint64{1, 2, 13}, []uint64{0, 0, 11}}
	if !reflect.DeepEqual(got["blue"], want) {
		t.Errorf("got %v, want %v", got["blue"], want)
	}
}
