package judge

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"testing"
	"time"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services"
)

var (
	began = time.Unix(1000, 0)
	shop  = &overlay.Network{ID: "shop", NetworkSpec: overlay.NetworkSpec{
		Name: "shop", Driver: overlay.DriverOverlay, Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.64.0.0/24")}},
	}}
)

// checkProblems requires one problem whose severity, code, text and remedy match a regular expression, or
// none if that is empty.
func checkProblems(t *testing.T, name string, got []problem.Problem, want string) {
	t.Helper()
	text := ""
	for _, p := range got {
		text += fmt.Sprintf("%s %s: %s", p.Severity, p.Code, p)
	}
	if len(got) != min(len(want), 1) || !regexp.MustCompile(want).MatchString(text) {
		t.Errorf("%s: got %q, want %q", name, text, want)
	}
}

func TestServices(t *testing.T) {
	type backends = []overlay.BackendRow
	on := func(node string, used bool, out services.Reason) overlay.BackendRow {
		return overlay.BackendRow{Workload: "web-1", Node: node, NodeID: overlay.NodeID(node), Used: used, Out: string(out)}
	}
	healthy := backends{on("n2", true, "")}
	paths := overlay.DataPaths{"n3": {{State: overlay.DataPathSilent}}}

	for name, c := range map[string]struct {
		before, now backends
		unknown     string // a node
		want        string
	}{
		"a standby beside a primary": {now: append(healthy, on("n3", false, services.Unhealthy))},
		"one of two is drained":      {now: append(healthy, on("n3", false, services.Draining))},
		"never started":              {want: "advice service-empty"},
		"its first start":            {now: backends{on("n2", false, services.Starting)}, want: "advice service-empty"},
		"never healthy":              {now: backends{on("n2", false, services.Unhealthy)}, want: "outage service-down: .*has no working backend: web-1 on n2 is unhealthy"},
		"stopped":                    {before: healthy, want: "outage service-down: .*the last one was web-1 on n2"},
		"on an unknown node":         {before: healthy, unknown: "n2", want: "warning service-down"},
		"beside an unknown node":     {before: healthy, unknown: "n3", want: "outage service-down"},
		"restarting":                 {before: healthy, now: backends{on("n2", true, services.Starting)}, want: "advice last-resort"},
		"its daemon has stopped":     {before: healthy, now: backends{on("n2", true, services.Suspended)}, want: "warning last-resort"},
		"its host has died":          {before: healthy, now: backends{on("n3", true, services.Suspended)}, want: "outage last-resort"},
	} {
		history := NewHistory(nil)
		history.Observe(began, []Service{{ID: "web", Backends: c.before}})
		history = NewHistory(history.Backends(func(overlay.ServiceID) bool { return true })) // the daemon restarts

		all := []Service{{ID: "web", Name: "web", Network: shop, Backends: c.now}}
		history.Observe(began, all)
		history.Observe(began.Add(time.Hour), all)
		var got []problem.Problem
		if p, found := all[0].Problem(paths, []problem.Problem{{Subject: problem.Node(cmp.Or(c.unknown, "n9"))}}); found {
			got = append(got, p)
			if len(c.before)+len(c.now) > 0 && !p.Since.Equal(began) {
				t.Errorf("%s: it began at %v, want %v", name, p.Since, began)
			}
		}
		checkProblems(t, name, got, c.want)
	}
}

func TestUnreachableNodes(t *testing.T) {
	for name, c := range map[string]struct {
		node        overlay.Node
		state, want string
	}{
		"suspect":   {state: "suspect"},
		"dead":      {state: "dead", want: "^ node-unreachable"},
		"drained":   {overlay.Node{Availability: overlay.Drain}, "dead", "advice node-unreachable"},
		"ephemeral": {overlay.Node{Role: overlay.Worker, Labels: map[string]string{overlay.LabelEphemeral: "10m"}}, "dead", "advice node-unreachable"},
	} {
		state := &overlay.ClusterState{Nodes: map[overlay.NodeID]overlay.Node{"n2": c.node}}
		cluster := Cluster{State: state, HasManager: true, Peers: []overlay.PeerStatus{{Node: "n2", State: c.state}}}
		checkProblems(t, name, cluster.Problems(), c.want)
	}
}

func TestFailuresWithOneCause(t *testing.T) {
	errDisk, errManagers := errors.New("full"), overlay.Errorf(overlay.Unavailable, "no quorum")
	isDiskError := func(err error) bool { return errors.Is(err, errDisk) }
	for name, c := range map[string]struct {
		failures []lasting.Failure
		listed   problem.Code
		want     string
	}{
		"two on the disk":     {[]lasting.Failure{{Err: errDisk}, {Err: errDisk}}, "", "cannot-save"},
		"a listed disk":       {[]lasting.Failure{{Err: errDisk}}, problem.CannotSave, ""},
		"listed managers":     {[]lasting.Failure{{Err: errManagers}}, problem.NoLeader, ""},
		"an unexplained wait": {[]lasting.Failure{{Err: errManagers}}, problem.CannotSave, "task-failing"},
		"another failure":     {[]lasting.Failure{{Message: "failed", Details: "why"}}, problem.NoLeader, `task-failing: failed \(why\)`},
	} {
		checkProblems(t, name, Failures("n1", c.failures, isDiskError, []problem.Problem{{Code: c.listed}}), c.want)
	}
}
