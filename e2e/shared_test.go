//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A cluster-scoped bridge network gives each node its own bridge, with egress, no connectivity to
// the other nodes' bridges, and addresses that are unique in the cluster.
func TestClusterScopedBridge(t *testing.T) {
	t.Parallel()
	w := common(t)
	net := w.network(w.Host(1), "-d", "bridge", "--scope", "cluster", "--subnet", "10.71.0.0/24", "--ipv6")
	seen := map[netip.Addr]string{}
	for _, h := range w.Hosts()[2:] {
		for _, name := range []string{"a", "b"} {
			e := w.attach(h, name+"-"+h.Name(), net)
			if by := seen[e.IPv4.Addr()]; by != "" {
				t.Errorf("%s has the address %s of %s", e.Name, e.IPv4, by)
			}
			seen[e.IPv4.Addr()] = e.Name
		}
	}
	one, far := w.Host(4), w.Host(5)
	w.reaches(one, "a-n4", w.endpoint(one, "b-n4"))
	w.names(one, "a-n4", "b-n4", w.endpoint(one, "b-n4"))
	if err := w.ping(one, "a-n4", w.endpoint(far, "a-n5").IPv4.Addr()); err == nil {
		t.Error("a workload reached a workload on another node's bridge")
	}
	w.refused(one, 1, []string{"a-n5"}, "resolve", "a-n5", "--network", net)
	w.serve(far)
	if said, err := w.fetches(one, "a-n4", far.Addr().String()); err != nil {
		t.Errorf("egress failed: %q, %v", said, err)
	}
	w.refused(one, 1, []string{"does not connect workloads across nodes"}, "service", "create", "shop", "--network", net)
	w.refused(one, 2, []string{"--parent"}, "network", "create", "odd", "-d", "bridge", "--scope", "cluster", "--parent", "eth0")
	var rows []cluster.Network
	w.decode(one, &rows, "network", "inspect", net)
	if len(rows) != 1 || rows[0].Scope != "cluster" || rows[0].Driver != "bridge" || rows[0].VNI != 0 || len(rows[0].Endpoints) != 6 || rows[0].Bridge == "" || rows[0].Device != "" {
		t.Errorf("network inspect returned %+v", rows)
	}
}

// A cluster-scoped macvlan network puts workloads of several nodes on the hosts' segment, with a
// parent interface per node and unique addresses. The workloads reach each other, and every node
// resolves their names.
func TestClusterScopedMacvlan(t *testing.T) {
	t.Parallel()
	w := common(t)
	m, near, far := w.Host(1), w.Host(4), w.Host(5)
	w.refused(m, 2, []string{"--parent"}, "network", "create", "odd", "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.0/24")
	w.refused(m, 1, []string{`node "n99" not found`}, "network", "create", "odd", "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.0/24", "--parent", "n99=eth0")
	net := w.network(m, "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.0/24", "--gateway", "192.168.77.254", "--ip-range", "192.168.77.192/28",
		"--parent", "n4=eth0", "--parent", "n3=eth7", "--parent", "et?*")
	w.refused(m, 1, []string{net, "--ip-range"}, "network", "create", "odd", "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.192/26", "--parent", "n4=eth0")
	w.ok(m, "network", "create", "tight", "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.0/29", "--parent", "eth0")
	if e := w.attach(near, "only", "tight"); e.IPv4.String() != "192.168.77.6/29" { // the hosts use the other addresses
		t.Errorf("the workload got %s, want the only address that no host uses", e.IPv4)
	}
	w.ok(near, "detach", "only")
	w.ok(m, "network", "rm", "tight")
	seen := map[netip.Addr]bool{}
	for i := range 5 { // with 16 addresses, one node must reclaim unused ones from the other
		for _, h := range []*lab.Host{near, far} {
			e := w.attach(h, fmt.Sprint("lan", i, "-", h.Name()), net)
			if seen[e.IPv4.Addr()] {
				t.Errorf("%s was allocated twice", e.IPv4)
			}
			seen[e.IPv4.Addr()] = true
		}
	}
	e := w.endpoint(far, "lan0-n5")
	w.reaches(near, "lan0-n4", e)
	w.reaches(far, "lan0-n5", w.endpoint(near, "lan0-n4"))
	if got := w.ok(near, "resolve", "lan0-n5", "--network", net); got != e.IPv4.Addr().String() {
		t.Errorf("the name resolves to %s", got)
	}
	w.refused(w.Host(3), 1, []string{"eth7"}, "attach", "odd", "--network", net)
	w.ok(m, "network", "update", net, "--parent", "n3=eth0")
	w.soon(testenv.Timeout, "attach succeeds with the new parent", func(ctx context.Context) error {
		_, err := w.Do(ctx, w.Host(3), "attach", "late", "--network", net)
		return err
	})
	w.ok(w.Host(3), "detach", "late")
	if got := w.ok(m, "network", "inspect", net, "--format", "{{.Parents}}"); got != "map[*:et?* n3:eth0 n4:eth0]" {
		t.Errorf("the parents are shown as %s", got)
	}
}
