//go:build linux

package e2e

import (
	"context"
	"flag"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// rounds is how many times faults are repeated. `make soak` raises it.
var rounds = flag.Int("rounds", 1, "how many times fault tests repeat their faults")

// checkAckedNetworks fails the test unless rows contains every acknowledged network exactly once,
// with its ID, and no two networks share a VNI or an automatic subnet.
func (env testEnv) checkAckedNetworks(rows []cluster.Network, acked map[string]string) {
	env.t.Helper()
	names, vnis, subnets := map[string]string{}, map[uint32]string{}, map[string]string{}
	for _, n := range rows {
		subnet := n.IPAM.Config[0].Subnet.String()
		if names[n.Name] != "" || vnis[n.VNI] != "" || subnets[subnet] != "" {
			env.t.Errorf("network %s (VNI %d, %s) has a duplicate name, VNI or subnet", n.Name, n.VNI, subnet)
		}
		names[n.Name], vnis[n.VNI], subnets[subnet] = n.ID, n.Name, n.Name
	}
	for name, id := range acked {
		if names[name] != id {
			env.t.Errorf("network %s was acknowledged with ID %s, but has ID %q", name, id, names[name])
		}
	}
}

// A subnet can be added to a network, and networks without endpoints can be pruned.
func TestNetworkUpdateAndPrune(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	env.heddle(m, "network", "create", "blue", "--subnet", "10.60.0.0/30", "--label", "team=a")
	env.attach(a, "one", "blue")
	env.heddleFails(m, 1, []string{"no IPv4 address left"}, "attach", "two", "--network", "blue")
	env.heddleFails(m, 1, []string{"10.60.0.0/30", "overlap"}, "network", "update", "blue", "--subnet", "10.60.0.0/29")
	env.heddle(m, "network", "update", "blue", "--subnet", "10.60.1.0/24", "--label", "tier=front", "--label-rm", "team")
	two := env.attach(m, "two", "blue")
	if !strings.HasPrefix(two.IPv4.String(), "10.60.1.") {
		t.Errorf("workload two has address %s, want one in the added subnet", two.IPv4)
	}
	three := env.attach(a, "three", "blue")
	env.checkReachable(a, "three", two)
	env.checkReachable(m, "two", three)
	// Traffic between two subnets of a network is routed by the gateway on the sender's host.
	env.waitFor(testenv.Timeout, "one reaches two", func(context.Context) error { return env.ping(a, "one", two.IPv4.Addr()) })
	if out := env.heddle(a, "network", "inspect", "blue", "--format", "{{.Labels}}"); out != "map[tier:front]" {
		t.Errorf("labels = %s, want only tier=front", out)
	}
	env.heddle(m, "network", "create", "idle")
	if out := env.heddle(a, "network", "prune", "--force"); out != "idle" {
		t.Errorf("prune removed %q, want idle", out)
	}
	env.heddleFails(m, 1, []string{"overlaps"}, "update", "--default-addr-pool", "10.64.0.0/16")
	env.heddle(m, "update", "--default-addr-pool", "172.20.0.0/22")
}

// Without a quorum, reads fail within 5 s and suggest --stale, which reads this node's copy.
func TestReadsWithoutManagers(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 3, Workers: 1})
	a := env.Host(4)
	env.heddle(a, "network", "create", "blue")
	env.heddle(a, "network", "create", "red")
	env.heddle(a, "service", "create", "shop", "--network", "blue", "--vip", "10.64.0.77")
	env.heddle(a, "service", "create", "shop", "--network", "red")
	e := env.attach(a, "one", "blue", "--service", "shop")
	m := env.Host(3) // the manager that is left without a quorum; a commit does not wait for it
	env.waitForOutput(m, []string{"service", "ls", "--stale", "--format", "{{.Network}}/{{.Name}}"}, "red/shop")
	env.waitForOutput(m, []string{"endpoint", "ls", "--stale", "--format", "{{.Node}}/{{.Name}}"}, a.Name()+"/one")
	for _, h := range env.Managers()[:2] {
		if err := h.KillDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	for _, h := range []*lab.Host{a, m} {
		_, err := env.Do(t.Context(), h, "network", "ls")
		env.checkFailure(err, 1, []string{"--stale"})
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
	out := env.heddle(a, "node", "ls", "--stale", "--format", "{{.Name}}")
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
