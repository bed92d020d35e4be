package manifest

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

func (c *testCluster) checkWarns(text string, parts ...string) {
	c.Helper()
	p, err := c.plan(text, true)
	c.must(err)
	for _, part := range parts {
		if !strings.Contains(strings.Join(p.Warnings, "\n"), part) {
			c.Fatalf("the warnings %q lack %q", p.Warnings, part)
		}
	}
}

func TestOwnersChangeForEveryKind(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c, file := newCluster(t), drawFile(t, "file")
		c.apply(file, false)
		c.apply("owner = 'shop'\n"+file, false)
		c.checkMatches(nothing, true)

		// A named owner yields only to --adopt.
		c.checkMatches(file, true)
		c.checkMatches("owner = 'next'\n"+file, true)
		c.options.Adopt = true
		c.apply("owner = 'next'\n"+file, false)
		c.checkMatches("owner = 'shop'", true)

		c.apply("owner = 'next'", true)
		if left := c.export(); strings.Contains(left, "[[") {
			t.Fatalf("the last owner did not get:\n%s", left)
		}
	})
}

func TestTransferJoinsAnUpdate(t *testing.T) {
	c := newCluster(t)
	c.apply(shop+denyAll, false)
	got := c.apply("owner = 'shop'\n"+strings.Replace(denyAll, "enforce", "audit", 1), false)
	if want := "update policy of network shop\n  - mode enforce\n  + mode audit\n  - owner default\n  + owner shop\n"; got != want {
		t.Errorf("got %q", got)
	}
}

func TestInheritedPolicySurvivesPrune(t *testing.T) {
	const team = "owner = 'team'\n"
	audit := strings.Replace(denyAll, "enforce", "audit", 1)
	for _, copies := range [][]string{{denyAll}, {audit}, {denyAll, audit, denyAll}} {
		c := newCluster(t)
		c.apply(shop+denyAll, false)
		for _, file := range copies {
			c.apply(team+file, true)
		}

		c.checkMatches(team, true)
		c.checkWarns(team, "--prune keeps it", "heddle policy rm shop")
		if p, _ := c.plan(team, true); !slices.Contains(p.Undeclared, Undeclared{Kind: "policy", Name: "shop", Owner: "team"}) {
			t.Errorf("undeclared: %v", p.Undeclared)
		}

		c.options.Adopt = true
		c.checkMatches(team, true)
		c.checkWarns(c.export(), "takes policy of network shop from owner team")
		c.apply(team+denyAll, false)
		if got := c.apply(team, true); got != "remove policy of network shop\n" {
			t.Errorf("after --adopt: got %q", got)
		}
	}
}

func TestInheritedPolicyGoesWithItsNetwork(t *testing.T) {
	c := newCluster(t)
	c.apply(shop+denyAll, false)
	c.apply("owner = 'team'\n"+shop+denyAll, false)
	c.checkMatches("owner = 'team'\n"+shop, true)
	if got := c.apply("owner = 'team'", true); got != "remove network shop\n" {
		t.Errorf("got %q", got)
	}
}

func TestWorkerSkipsTransfersThatItMayNotMake(t *testing.T) {
	c := newCluster(t)
	c.apply(shop+denyAll, false)
	c.options.OnWorker = true
	c.apply("owner = 'shop'\n"+shop+denyAll, false)
	c.checkWarns("owner = 'shop'\n"+shop+denyAll, "apply on a manager to take it over")
}

func TestExportedObjectsAreListedUntilAdopted(t *testing.T) {
	c := newCluster(t)
	for _, name := range []string{"shop", "green"} {
		_, err := c.CreateNetwork(t.Context(), overlay.NetworkSpec{Name: name, Driver: overlay.DriverOverlay, IPv4: true})
		c.must(err)
	}
	shortened := c.export()

	id := newID[overlay.ServiceID]("web")
	c.must(c.commit(state.CreateService{ID: id, Network: c.networkID("shop"), Spec: overlay.ServiceSpec{Name: "web", Mode: overlay.ModeVIP}}))
	c.must(c.commit(state.UpdateService{ID: id, Update: overlay.ServiceUpdate{Networks: []overlay.NetworkID{c.networkID("green")}}}))
	c.must(c.commit(state.SetPolicy{ID: c.networkID("shop"), Policy: &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce}}))
	c.must(c.commit(state.UpdateNode{Node: nodeID("n1"), Labels: map[string]string{"rack": "a"}}))

	c.checkMatches(shortened, true)
	c.checkWarns(shortened, "policy of network shop, service green/web", "heddle service rm shop/web", "--adopt")
	if p, _ := c.plan(nothing, true); len(p.Warnings) > 0 || !slices.Contains(p.Undeclared, Undeclared{Kind: "service", Name: "shop/web"}) {
		t.Errorf("an unrelated file: got %+v", p)
	}

	c.options.Adopt = true
	c.checkMatches(nothing, true) // only what is declared is adopted
	c.apply(c.export(), false)
	c.apply(shortened, true)
	if got := c.export(); got != shortened {
		t.Errorf("got:\n%s", got)
	}
}
