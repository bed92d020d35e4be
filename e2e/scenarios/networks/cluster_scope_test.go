//go:build linux

package networks

import (
	"context"
	"fmt"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A cluster-scoped bridge network gives each node its own bridge, with egress, no connectivity to
// the other nodes' bridges, and addresses that are unique in the cluster.
func TestClusterScopedBridge(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	net := env.CreateNetwork(env.Host(1), "-d", "bridge", "--scope", "cluster", "--subnet", "10.71.0.0/24", "--ipv6")
	seen := map[netip.Addr]string{}
	for _, h := range env.Hosts()[2:] {
		for _, name := range []string{"a", "b"} {
			e := env.Attach(h, name+"-"+h.Name(), net)
			if by := seen[e.IPv4.Addr()]; by != "" {
				t.Errorf("%s has the address %s of %s", e.Name, e.IPv4, by)
			}
			seen[e.IPv4.Addr()] = e.Name
		}
	}
	one, far := env.Host(4), env.Host(5)
	env.CheckReachable(one, "a-n4", env.Endpoint(one, "b-n4"))
	env.CheckResolves(one, "a-n4", "b-n4", env.Endpoint(one, "b-n4"))
	if err := env.Ping(one, "a-n4", env.Endpoint(far, "a-n5").IPv4.Addr()); err == nil {
		t.Error("a workload reached a workload on another node's bridge")
	}
	env.HeddleFails(one, 1, []string{"a-n5"}, "resolve", "a-n5", "--network", net)
	env.Serve(far)
	if output, err := env.Fetch(one, "a-n4", far.Addr().String()); err != nil {
		t.Errorf("egress failed: %q, %v", output, err)
	}
	env.HeddleFails(one, 1, []string{"does not connect workloads across nodes"}, "service", "create", "shop", "--network", net)
	env.HeddleFails(one, 2, []string{"--parent"}, "network", "create", "odd", "-d", "bridge", "--scope", "cluster", "--parent", "eth0")
	var rows []cluster.Network
	env.HeddleJSON(one, &rows, "network", "inspect", net)
	if len(rows) != 1 || rows[0].Scope != "cluster" || rows[0].Driver != "bridge" || rows[0].VNI != 0 || len(rows[0].Endpoints) != 6 || rows[0].Bridge == "" || rows[0].Device != "" {
		t.Errorf("network inspect returned %+v", rows)
	}
}

// A cluster-scoped macvlan network puts workloads of several nodes on the hosts' segment, with a
// parent interface per node and unique addresses. The workloads reach each other, and every node
// resolves their names.
func TestClusterScopedMacvlan(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	m, near, far := env.Host(1), env.Host(4), env.Host(5)
	env.HeddleFails(m, 2, []string{"--parent"}, "network", "create", "odd", "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.0/24")
	env.HeddleFails(m, 1, []string{`node "n99" not found`}, "network", "create", "odd", "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.0/24", "--parent", "n99=eth0")
	net := env.CreateNetwork(m, "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.0/24", "--gateway", "192.168.77.254", "--ip-range", "192.168.77.192/28",
		"--parent", "n4=eth0", "--parent", "n3=eth7", "--parent", "et?*")
	env.HeddleFails(m, 1, []string{net, "--ip-range"}, "network", "create", "odd", "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.192/26", "--parent", "n4=eth0")
	env.Heddle(m, "network", "create", "tight", "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.0/29", "--parent", "eth0")
	if e := env.Attach(near, "only", "tight"); e.IPv4.String() != "192.168.77.6/29" { // the hosts use the other addresses
		t.Errorf("the workload got %s, want the only address that no host uses", e.IPv4)
	}
	env.Heddle(near, "detach", "only")
	env.Heddle(m, "network", "rm", "tight")
	seen := map[netip.Addr]bool{}
	for i := range 5 { // with 16 addresses, one node must reclaim unused ones from the other
		for _, h := range []*lab.Host{near, far} {
			e := env.Attach(h, fmt.Sprint("lan", i, "-", h.Name()), net)
			if seen[e.IPv4.Addr()] {
				t.Errorf("%s was allocated twice", e.IPv4)
			}
			seen[e.IPv4.Addr()] = true
		}
	}
	e := env.Endpoint(far, "lan0-n5")
	env.CheckReachable(near, "lan0-n4", e)
	env.CheckReachable(far, "lan0-n5", env.Endpoint(near, "lan0-n4"))
	if got := env.Heddle(near, "resolve", "lan0-n5", "--network", net); got != e.IPv4.Addr().String() {
		t.Errorf("the name resolves to %s", got)
	}
	env.HeddleFails(env.Host(3), 1, []string{"eth7"}, "attach", "odd", "--network", net)
	env.Heddle(m, "network", "update", net, "--parent", "n3=eth0")
	env.WaitFor(testenv.Timeout, "attach succeeds with the new parent", func(ctx context.Context) error {
		_, err := env.Do(ctx, env.Host(3), "attach", "late", "--network", net)
		return err
	})
	env.Heddle(env.Host(3), "detach", "late")
	if got := env.Heddle(m, "network", "inspect", net, "--format", "{{.Parents}}"); got != "map[*:et?* n3:eth0 n4:eth0]" {
		t.Errorf("the parents are shown as %s", got)
	}
}
