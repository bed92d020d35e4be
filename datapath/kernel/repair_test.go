package kernel

import (
	"testing"
	"time"

	"github.com/google/nftables"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

// pendingOps reads the kernel independently and returns the operations that are still needed.
func (n *node) pendingOps(t *testing.T, c *datapath.Config) []datapath.Op {
	t.Helper()
	ops, err := n.readPendingOps(t, c)
	must(t, err)
	return ops
}

func (n *node) readPendingOps(t *testing.T, c *datapath.Config) ([]datapath.Op, error) {
	k := New(Config{Host: hostPath(n.host), Netns: n.dir})
	defer k.Close()
	s, err := k.Read(t.Context(), c)
	if err != nil {
		return nil, err
	}
	return datapath.Diff(s, c), nil
}

// waitForSync waits until the kernel is in the desired state. A read may fail while the loop
// changes the objects that it reads.
func (n *node) waitForSync(t *testing.T, what string, c *datapath.Config) {
	t.Helper()
	for end := time.Now().Add(testenv.Timeout); ; time.Sleep(10 * time.Millisecond) {
		ops, err := n.readPendingOps(t, c)
		if err == nil && len(ops) == 0 {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for %s: %d operations remain, starting with %v; read error: %v", what, len(ops), ops[:min(len(ops), 1)], err)
		}
	}
}

// Every manual change is repaired on its notification, before the periodic resync. heddle's own
// changes do not cause it to read the kernel again.
func TestRepairedAtOnce(t *testing.T) {
	n := newNode(t)
	n.o.Endpoints = []datapathtest.Endpoint{{N: 1, NS: n.Workload(t, "w1")}, {N: 2, NetnsName: "made"}}
	for i := range 200 {
		n.o.Endpoints = append(n.o.Endpoints, datapathtest.Endpoint{N: 10 + i, VTEP: vtep(1)})
	}
	port := datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1, 2}}
	c := n.o.Publish(port)
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", "endpoint1", "endpoint2"))
	quiet := func(what string) {
		t.Helper()
		before := n.loop.Status().Read
		time.Sleep(4 * 50 * time.Millisecond) // four times the loop's debounce interval
		if n.loop.Status().Read != before {
			t.Errorf("%s: heddle's own changes triggered a read", what)
		}
	}
	quiet("after the first read")
	n.o.Endpoints = append(n.o.Endpoints, datapathtest.Endpoint{N: 300, VTEP: vtep(1)}, datapathtest.Endpoint{N: 301, NetnsName: "late"})
	c = n.o.Publish(port)
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", "endpoint301"))
	quiet("after more endpoints")

	ns, host, created := n.dir.Path("heddle-n1"), hostPath(n.host), n.dir.Path("made")
	mac := datapathtest.Endpoint{N: 10}.MAC().String()
	table := &nftables.Table{Name: "heddle", Family: nftables.TableFamilyINet}
	do := func(path string, args ...string) func() { return func() { ip(t, path, args...) } }
	for _, d := range []struct {
		name   string
		damage func()
	}{
		{"fdb self", func() { run(t, ns, "bridge", "fdb", "del", mac, "dev", "vx0", "self") }},
		{"fdb master", func() { run(t, ns, "bridge", "fdb", "del", mac, "dev", "vx0", "master") }},
		{"fdb to another host", func() {
			run(t, ns, "bridge", "fdb", "replace", mac, "dev", "vx0", "dst", "10.99.0.9", "self", "permanent")
		}},
		{"an unknown fdb entry", func() {
			run(t, ns, "bridge", "fdb", "add", "02:00:00:00:00:99", "dev", "vx0", "dst", "10.99.0.9", "self", "permanent")
		}},
		{"neighbour", do(ns, "neigh", "del", "10.64.0.10", "dev", "br0")},
		{"neighbour, IPv6", do(ns, "neigh", "del", datapathtest.Endpoint{N: 10}.IPv6().String(), "dev", "br0")},
		{"neighbour's MAC", do(ns, "neigh", "replace", "10.64.0.10", "lladdr", "02:00:00:00:00:98", "dev", "br0", "nud", "permanent")},
		{"neighbour not permanent", do(ns, "neigh", "replace", "10.64.0.10", "lladdr", mac, "dev", "br0", "nud", "reachable")},
		{"VXLAN device", do(ns, "link", "del", "vx0")},
		{"bridge", do(ns, "link", "del", "br0")},
		{"endpoint's port", do(ns, "link", "del", "e1")},
		{"device down", do(ns, "link", "set", "vx0", "down")},
		{"device's MTU", do(ns, "link", "set", "vx0", "mtu", "1300")},
		{"device out of its bridge", do(ns, "link", "set", "vx0", "nomaster")},
		{"port flags", func() { run(t, ns, "bridge", "link", "set", "dev", "vx0", "flood", "on", "neigh_suppress", "off") }},
		{"learning", func() { run(t, ns, "bridge", "link", "set", "dev", "vx0", "learning", "on") }},
		{"an unknown link", do(ns, "link", "add", "odd", "type", "bridge")},
		{"gateway", do(ns, "addr", "del", "10.64.255.254/16", "dev", "br0")},
		{"route", do(ns, "route", "flush", "default")},
		{"all routes", do(ns, "route", "flush", "table", "main")},
		{"all routes of a workload", do(created, "route", "flush", "table", "main")},
		{"workload address in a managed namespace", do(created, "addr", "flush", "dev", "eth0")},
		{"workload interface down", do(created, "link", "set", "eth0", "down")},
		{"workload MTU", do(created, "link", "set", "eth0", "mtu", "1300")},
		{"workload interface name", func() {
			ip(t, created, "link", "set", "eth0", "down")
			ip(t, created, "link", "set", "eth0", "name", "eth7")
		}},
		{"loopback down", do(ns, "link", "set", "lo", "down")},
		{"uplink's host end", do(host, "link", "set", "hd-n1", "down")},
		{"the allowlist's table", func() { changeRules(t, host, func(c *nftables.Conn) { c.DelTable(table) }) }},
		{"allowlist rules", func() { run(t, host, "nft", "flush", "chain", "inet", "heddle", "input") }},
		{"a member of the allowlist", func() { run(t, host, "nft", "flush", "set", "inet", "heddle", "members4") }},
		{"a source guard's rules", func() { run(t, ns, "nft", "flush", "chain", "netdev", "heddle-e1", "ingress") }},
		{"rule inserted into a source guard", func() { run(t, ns, "nft", "insert", "rule", "netdev", "heddle-e1", "ingress", "accept") }},
		{"a source guard", func() { run(t, ns, "nft", "delete", "table", "netdev", "heddle-e1") }},
		{"an extra source guard", func() { run(t, ns, "nft", "add", "table", "netdev", "heddle-e99") }},
		{"published port on the host", func() { run(t, host, "nft", "flush", "chain", "inet", "heddle-publish", "ports") }},
		{"published port backends", func() { run(t, ns, "nft", "delete", "table", "inet", "heddle-publish") }},
		{"host ruleset", func() { run(t, host, "nft", "flush", "ruleset") }},
		{"network ruleset", func() { run(t, ns, "nft", "flush", "ruleset") }},
		{"a namespace's name", func() { must(t, n.dir.Remove("made")) }},
		{"the network's namespace", func() { must(t, n.dir.Remove("heddle-n1")) }},
	} {
		t.Run(d.name, func(t *testing.T) {
			d.damage()
			n.waitForSync(t, "the repair", &c)
		})
	}
}

// Deleting the name of a workload's or a network's namespace causes no outage: the same namespace
// gets its name back.
func TestNamespaceNameIsRestored(t *testing.T) {
	n := newNode(t)
	n.o.Endpoints = []datapathtest.Endpoint{{N: 1, NetnsName: "made"}}
	c := n.o.Config()
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", "endpoint1"))
	for _, name := range []string{"made", "heddle-n1"} {
		before, err := netns.Inode(n.dir.Path(name))
		must(t, err)
		must(t, n.dir.Remove(name))
		waitFor(t, "the name "+name, func() bool {
			now, err := netns.Inode(n.dir.Path(name))
			return err == nil && now == before
		})
	}
	if wrong := n.pendingOps(t, &c); len(wrong) > 0 {
		t.Errorf("operations remain: %v", wrong)
	}
	must(t, n.loop.Wait(t.Context(), n.loop.Set(datapath.Config{})))
	if names, err := n.dir.List(); err != nil || len(names) > 0 {
		t.Errorf("namespaces remain: %v, %v", names, err)
	}
}
