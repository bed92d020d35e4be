package dashboard

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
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

func TestProblemDescriptions(t *testing.T) {
	for _, c := range []struct{ got, want string }{
		{nodeProblem(overlay.NodeRow{Status: "ready"}, nil), ""},
		{nodeProblem(overlay.NodeRow{Status: "down"}, nil), "is unreachable"},
		{endpointProblem(overlay.Endpoint{State: overlay.EndpointReady, Health: "healthy"}), ""},
		{
			endpointProblem(overlay.Endpoint{Health: "unhealthy: connection refused"}),
			"is unhealthy: connection refused",
		},
		{endpointProblem(overlay.Endpoint{State: overlay.EndpointLost}), "has lost its network namespace"},
		{serviceProblem(overlay.ServiceRow{}), "has no backends"},
		{
			serviceProblem(overlay.ServiceRow{Backends: []overlay.BackendRow{
				{Workload: "a", Out: "unhealthy"}, {Workload: "b", Used: true},
			}}), "",
		},
		{
			serviceProblem(overlay.ServiceRow{Backends: []overlay.BackendRow{
				{Workload: "a", Node: "n1", Out: "unhealthy"}, {Workload: "b", Out: "draining"},
			}}),
			"has no active backend: a on n1 is unhealthy, b is draining",
		},
		{
			networkProblem(overlay.NetworkRow{IPAM: overlay.IPAMRow{Config: []overlay.IPAMConfigRow{
				{Addresses: 2, InUse: 1},
			}}}), "",
		},
	} {
		if c.got != c.want {
			t.Errorf("got %q, want %q", c.got, c.want)
		}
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
