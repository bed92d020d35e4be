//go:build linux

package robustness

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/robustness/model"
)

func TestEveryEventHasAnAction(t *testing.T) {
	if got, want := slices.Sorted(maps.Keys(actions)), slices.Sorted(slices.Values(model.Events())); !slices.Equal(got, want) {
		t.Errorf("actions: %v\nevents:  %v", got, want)
	}
	if got, want := slices.Sorted(maps.Keys(chores)), slices.Sorted(slices.Values(model.Chores)); !slices.Equal(got, want) {
		t.Errorf("chores:  %v\nmodel's: %v", got, want)
	}
}

// A change to the model gives each seed another plan. CI must still meet every feature and fault, and
// the operations of every day.
func TestFixedSeedsCoverEverything(t *testing.T) {
	var plans []model.Plan
	for _, seed := range fixedSeeds {
		plans = append(plans, model.Generate(seed))
	}
	for _, file := range savedPlans(t) {
		plans = append(plans, readPlan(t, file))
	}

	missing := mustCover()
	for _, plan := range plans {
		covered := coveredBy(plan)
		missing = slices.DeleteFunc(missing, func(name string) bool { return covered[name] })
	}
	if len(missing) > 0 {
		t.Errorf("the seeds %v and the saved plans lack %v; choose others for fixedSeeds", fixedSeeds, missing)
	}
}

const (
	duringFault = " during a fault"

	strandedContainer   = "a container that waits for its host's activation"
	drainedContainer    = "a container that is drained before its stop signal"
	exclusion           = "a policy with an exclusion"
	bridgedBackend      = "a backend of a published port whose default route is on Docker's bridge"
	bridgeWithoutDaemon = "a container on Docker's bridge while the daemon is stopped"
)

func mustCover() []string {
	all := []string{
		"restart", "stop", "downtime", "power-off", "upgrade", "partition", "stop-managers", "key-rotate", "restore",
		"drain", "activate", strandedContainer, "deploy", "health", "stop-signal", drainedContainer, "retag", exclusion,
		"declare-policy", "declare-service", "declare-race", "declare-refused", "all-unhealthy", "export", "if-not-exists", "attach-host",
		bridgedBackend, bridgeWithoutDaemon, model.LastBridge, "bridge-disconnect",
		"partition-pair", "block-vxlan", "block-wireguard", "loss", "close-after", "stop-workers", "blackout",
		"fill-disk", "fill-conntrack", "reload-firewall", "interrupted-start", "taken-port", "set-clock", "service-nodes",
	}
	for _, event := range []string{"restart", "lose-records", "service-allow", "service-unpublish", "service-rm", "node-rm", "policy-apply"} {
		all = append(all, event+duringFault)
	}
	for _, f := range model.AllFeatures() {
		all = append(all, string(f))
	}
	return all
}

// coveredBy returns a plan's features, events, chores and notable states.
func coveredBy(plan model.Plan) map[string]bool {
	covered := map[string]bool{}
	for _, f := range plan.Features {
		covered[string(f)] = true
	}

	c := model.New(plan.Features)
	for _, s := range plan.Steps {
		covered[s.Event] = true
		if len(c.Impaired()) > 0 {
			covered[s.Event+duringFault] = true
		}
		if s.Event == "chores" || s.Event == "bridge-connect" {
			covered[s.Value] = true
		}

		_, c = c.Apply(s)
		if s.Event == "stop-signal" && c.IsReplaced(s.Name) {
			covered[drainedContainer] = true
		}
		if policy := c.Networks[s.Network].Policy; policy.Enforced() && strings.Contains(string(policy), "!") {
			covered[exclusion] = true
		}
		for _, w := range c.Workloads {
			if h := c.Hosts[w.Host]; w.Stranded && h.Drained && h.Fault == model.Healthy {
				covered[strandedContainer] = true
			}
			if w.Bridge == "" || w.Stopped {
				continue
			}
			if w.Bridge == model.FirstBridge && c.Services[w.Endpoints[w.Networks()[0]].Service].Port != "" {
				covered[bridgedBackend] = true
			}
			if c.Hosts[w.Host].Fault == model.DaemonStopped {
				covered[bridgeWithoutDaemon] = true
			}
		}
	}
	return covered
}
