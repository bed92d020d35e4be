//go:build linux

package networks

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A subnet can be added to a network, and networks without endpoints can be pruned.
//
//heddle:tier core
func TestNetworkUpdateAndPrune(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	env.Heddle(m, "network", "create", "blue", "--subnet", "10.60.0.0/30", "--label", "team=a")
	env.Attach(a, "one", "blue")
	env.HeddleFails(m, 1, []string{"no IPv4 address left"}, "attach", "two", "--network", "blue")
	env.HeddleFails(m, 1, []string{"10.60.0.0/30", "overlap"}, "network", "update", "blue", "--subnet", "10.60.0.0/29")
	env.Heddle(m, "network", "update", "blue", "--subnet", "10.60.1.0/24", "--label", "tier=front", "--label-rm", "team")
	two := env.Attach(m, "two", "blue")
	if !strings.HasPrefix(two.IPv4.String(), "10.60.1.") {
		t.Errorf("workload two has address %s, want one in the added subnet", two.IPv4)
	}
	three := env.Attach(a, "three", "blue")
	env.CheckReachable(a, "three", two)
	env.CheckReachable(m, "two", three)
	// Traffic between two subnets of a network is routed by the gateway on the sender's host.
	env.WaitFor(testenv.Timeout, "one reaches two", func(context.Context) error { return env.Ping(a, "one", two.IPv4.Addr()) })
	if out := env.Heddle(a, "network", "inspect", "blue", "--format", "{{.Labels}}"); out != "map[tier:front]" {
		t.Errorf("labels = %s, want only tier=front", out)
	}
	env.Heddle(m, "network", "create", "idle")
	if out := env.Heddle(a, "network", "prune", "--force"); out != "idle" {
		t.Errorf("prune removed %q, want idle", out)
	}
	env.HeddleFails(m, 1, []string{"overlaps"}, "update", "--default-addr-pool", "10.64.0.0/16")
	env.Heddle(m, "update", "--default-addr-pool", "172.20.0.0/22")
}

// Without a quorum, reads fail within 5 s and suggest --stale, which reads this node's copy.
func TestReadsWithoutManagers(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 3, Workers: 1})
	a := env.Host(4)
	env.Heddle(a, "network", "create", "blue")
	env.Heddle(a, "network", "create", "red")
	env.Heddle(a, "service", "create", "shop", "--network", "blue", "--vip", "10.64.0.77")
	env.Heddle(a, "service", "create", "shop", "--network", "red")
	e := env.Attach(a, "one", "blue", "--service", "shop")
	m := env.Host(3) // the manager that is left without a quorum; a commit does not wait for it
	env.WaitForOutput(m, []string{"service", "ls", "--stale", "--format", "{{.Network}}/{{.Name}}"}, "red/shop")
	env.WaitForOutput(m, []string{"endpoint", "ls", "--stale", "--format", "{{.Node}}/{{.Name}}"}, a.Name()+"/one")
	for _, h := range env.Managers()[:2] {
		if err := h.KillDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	for _, h := range []*lab.Host{a, m} {
		_, err := env.Do(t.Context(), h, "network", "ls")
		env.CheckFailure(err, 1, []string{"--stale"})
	}
	for _, tc := range []struct {
		h    *lab.Host
		args []string
		want string
	}{
		{a, []string{"network", "ls", "--stale", "--format", "{{.Name}}"}, "blue"},
		{m, []string{"network", "ls", "--stale", "--format", "{{.Name}}"}, "blue\nred"},
		{a, []string{"endpoint", "ls", "--stale", "--format", "{{.Node}}/{{.Name}} {{.IPv4}}"}, a.Name() + "/one " + e.IPv4.String()},
		{m, []string{"endpoint", "ls", "--stale", "--format", "{{.Node}}/{{.Name}} {{.IPv4}}"}, a.Name() + "/one " + e.IPv4.String()},
		{a, []string{"network", "inspect", "blue", "--stale", "--format", "{{.Device}}"}, "vxlan0"},
		{a, []string{"service", "ls", "--stale", "--format", "{{.Network}}/{{.Name}} {{.VIPs}}"}, "blue/shop [10.64.0.77]"},
		{a, []string{"service", "ps", "shop", "--stale", "--format", "{{.Node}}/{{.Workload}} {{.Used}}"}, a.Name() + "/one true"},
		{m, []string{"service", "ls", "--stale", "--format", "{{.Network}}/{{.Name}}"}, "blue/shop\nred/shop"},
	} {
		if out, err := env.Do(t.Context(), tc.h, tc.args...); err != nil || out != tc.want {
			t.Errorf("%s: %v printed %q (%v), want %q", tc.h.Name(), tc.args, out, err, tc.want)
		}
	}
	out := env.Heddle(a, "node", "ls", "--stale", "--format", "{{.Name}}")
	if got := strings.Fields(out); !slices.Equal(got, []string{"n1", "n2", "n3", "n4"}) {
		t.Errorf("nodes = %q, want n1 to n4", got)
	}
	if _, err := env.Do(t.Context(), a, "attach", "two", "--network", "blue"); err != nil {
		t.Error(err)
	}
	if _, err := env.Do(t.Context(), a, "detach", "two"); err != nil {
		t.Error(err)
	}
	if _, err := env.Do(t.Context(), a, "status"); err != nil {
		t.Error(err)
	}
}
