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

// One definition gives each node a bridge network of its own: with a way out, no way to the others, and
// addresses that no other node gives.
func TestASharedBridge(t *testing.T) {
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
		t.Error("a workload reaches one of another node's bridge")
	}
	w.refused(one, 1, []string{"a-n5"}, "resolve", "a-n5", "--network", net)
	w.serve(far)
	if said, err := w.fetches(one, "a-n4", far.Addr().String()); err != nil {
		t.Errorf("it does not get out: %q, %v", said, err)
	}
	w.refused(one, 1, []string{"one of each node"}, "service", "create", "shop", "--network", net)
	w.refused(one, 2, []string{"--parent"}, "network", "create", "odd", "-d", "bridge", "--scope", "cluster", "--parent", "eth0")
	var rows []cluster.Network
	w.decode(one, &rows, "network", "inspect", net)
	if len(rows) != 1 || rows[0].Scope != "cluster" || rows[0].Driver != "bridge" || rows[0].VNI != 0 || len(rows[0].Endpoints) != 6 || rows[0].Bridge == "" || rows[0].Device != "" {
		t.Errorf("it is shown as %+v", rows)
	}
}

// One definition puts workloads of several nodes on their common segment, each by a link of its own, and
// no two have one address. They reach each other there, and each node knows their names.
func TestASharedMacvlan(t *testing.T) {
	t.Parallel()
	w := common(t)
	m, near, far := w.Host(1), w.Host(4), w.Host(5)
	w.refused(m, 2, []string{"--parent"}, "network", "create", "odd", "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.0/24")
	w.refused(m, 1, []string{"no node", "n99"}, "network", "create", "odd", "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.0/24", "--parent", "n99=eth0")
	net := w.network(m, "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.0/24", "--gateway", "192.168.77.254", "--ip-range", "192.168.77.192/28",
		"--parent", "n4=eth0", "--parent", "n3=eth7", "--parent", "et?*")
	w.refused(m, 1, []string{net, "--ip-range"}, "network", "create", "odd", "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.192/26", "--parent", "n4=eth0")
	w.ok(m, "network", "create", "tight", "-d", "macvlan", "--scope", "cluster", "--subnet", "192.168.77.0/29", "--parent", "eth0")
	if e := w.attach(near, "only", "tight"); e.IPv4.String() != "192.168.77.6/29" { // the others are the hosts' own
		t.Errorf("beside the hosts a workload gets %s", e.IPv4)
	}
	w.ok(near, "detach", "only")
	w.ok(m, "network", "rm", "tight")
	seen := map[netip.Addr]bool{}
	for i := range 5 { // of 16 addresses, so that the one takes back what idles with the other
		for _, h := range []*lab.Host{near, far} {
			e := w.attach(h, fmt.Sprint("lan", i, "-", h.Name()), net)
			if seen[e.IPv4.Addr()] {
				t.Errorf("%s is given twice", e.IPv4)
			}
			seen[e.IPv4.Addr()] = true
		}
	}
	e := w.endpoint(far, "lan0-n5")
	w.reaches(near, "lan0-n4", e)
	w.reaches(far, "lan0-n5", w.endpoint(near, "lan0-n4"))
	if got := w.ok(near, "resolve", "lan0-n5", "--network", net); got != e.IPv4.Addr().String() {
		t.Errorf("by its name it is found at %s", got)
	}
	w.refused(w.Host(3), 1, []string{"eth7"}, "attach", "odd", "--network", net)
	w.ok(m, "network", "update", net, "--parent", "n3=eth0")
	w.soon(testenv.Timeout, "a node that has another parent now attaches", func(ctx context.Context) error {
		_, err := w.Do(ctx, w.Host(3), "attach", "late", "--network", net)
		return err
	})
	w.ok(w.Host(3), "detach", "late")
	if got := w.ok(m, "network", "inspect", net, "--format", "{{.Parents}}"); got != "map[*:et?* n3:eth0 n4:eth0]" {
		t.Errorf("the parents are shown as %s", got)
	}
}
