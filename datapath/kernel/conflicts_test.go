package kernel

import (
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// mustInNetns runs fn in a namespace.
func mustInNetns(t testing.TB, path string, fn func() error) {
	t.Helper()
	f, err := netns.Open(path, 0)
	must(t, err)
	defer f.Close()
	must(t, netns.Do(f, fn))
}

func changeRules(t *testing.T, path string, fn func(c *nftables.Conn)) {
	t.Helper()
	mustInNetns(t, path, func() error {
		c, err := nftables.New(nftables.AsLasting())
		if err != nil {
			return err
		}
		defer c.CloseLasting()
		fn(c)
		return c.Flush()
	})
}

func hostPath(h *host) string { return h.lab.Path("host") }

func newNode(t *testing.T) *node {
	o := datapathtest.Overlay{ID: "n1", VNI: datapathtest.MinVNI + 1, Local: vtep(0), Members: []netip.Addr{vtep(1)}}
	return startNode(t, newUnderlayHosts(t, 1)[0], o)
}

// A conflicting object is named in a one-line error and left alone. The network comes up once it is
// removed.
func TestConflictingObjectsAreReported(t *testing.T) {
	table := &nftables.Table{Name: "heddle", Family: nftables.TableFamilyINet}
	for _, tt := range []struct {
		name        string
		fault       datapath.Fault
		words       string
		put, remove func(t *testing.T, n *node)
	}{
		{
			"a table of our name", datapath.Foreign, "inet heddle",
			func(t *testing.T, n *node) {
				changeRules(t, hostPath(n.host), func(c *nftables.Conn) { c.CreateTable(table) })
			},
			func(t *testing.T, n *node) {
				changeRules(t, hostPath(n.host), func(c *nftables.Conn) { c.DelTable(table) })
			},
		},
		{
			"a VXLAN device with our VNI", datapath.Taken, "VNI 8388609 on UDP port 4789",
			func(t *testing.T, n *node) {
				ip(t, hostPath(n.host), "link", "add", "other", "type", "vxlan", "id", "8388609", "dstport", "4789")
			},
			func(t *testing.T, n *node) { ip(t, hostPath(n.host), "link", "del", "other") },
		},
		{
			"a namespace of our name", datapath.Foreign, "heddle-n1",
			func(t *testing.T, n *node) { must(t, n.dir.Make("heddle-n1", func() error { return nil })) },
			func(t *testing.T, n *node) { must(t, n.dir.Remove("heddle-n1")) },
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n := newNode(t)
			tt.put(t, n)
			err := n.loop.Wait(t.Context(), n.loop.Set(n.o.Config()), "n1")
			if datapath.FaultOf(err) != tt.fault || !strings.Contains(err.Error(), tt.words) || strings.Contains(err.Error(), "\n") {
				t.Errorf("got %v; want a fault %q that names %q", err, tt.fault, tt.words)
			}
			t.Log(err)
			tt.remove(t, n) // fails if heddle has removed it
			n.apply(t)
		})
	}
}

func TestUDPPortTaken(t *testing.T) {
	n := newNode(t)
	c := listenUDP(t, hostPath(n.host), netip.AddrPortFrom(netip.IPv4Unspecified(), datapathtest.Port))
	err := n.loop.Wait(t.Context(), n.loop.Set(n.o.Config()), "n1")
	if self := fmt.Sprintf("(PID %d)", os.Getpid()); datapath.FaultOf(err) != datapath.Taken || !strings.Contains(err.Error(), self) {
		t.Errorf("got %v; want it to name %s", err, self)
	}
	t.Log(err)
	c.Close()
	n.apply(t)
}

// The next read detects any change to the VTEP allowlist's table.
func TestFilterIsRepaired(t *testing.T) {
	n := newNode(t)
	n.apply(t)
	table := &nftables.Table{Name: "heddle", Family: nftables.TableFamilyINet}
	input := &nftables.Chain{Name: "input", Table: table}
	accept := func() *nftables.Rule {
		return &nftables.Rule{Table: table, Chain: input, Exprs: []expr.Any{&expr.Verdict{Kind: expr.VerdictAccept}}}
	}
	for name, change := range map[string]func(c *nftables.Conn){
		"flushed":       func(c *nftables.Conn) { c.FlushTable(table) },
		"an extra rule": func(c *nftables.Conn) { c.InsertRule(accept()) },
		"a chain flushed": func(c *nftables.Conn) {
			c.FlushChain(input)
			c.AddRule(accept())
		},
		"deleted":    func(c *nftables.Conn) { c.DelTable(table) },
		"no members": func(c *nftables.Conn) { c.FlushSet(&nftables.Set{Table: table, Name: "members4"}) },
	} {
		changeRules(t, hostPath(n.host), change)
		n.loop.Resync()
		n.apply(t)
		c := n.o.Config()
		if ops := n.pendingOps(t, &c); len(ops) > 0 {
			t.Errorf("%s: operations remain: %v", name, ops)
		}
	}
}

func TestNamespaceSettings(t *testing.T) {
	n := newNode(t)
	n.apply(t)
	path := n.dir.Path("heddle-n1")
	// ip_forward is last, because its notification starts the repair.
	changes := []sysctl.Setting{"net/bridge/bridge-nf-call-iptables=1", "net/ipv4/ip_forward=1"}
	mustInNetns(t, path, func() error { return sysctl.Write(changes) })
	n.loop.Resync()
	n.apply(t)
	mustInNetns(t, path, func() error {
		for _, s := range namespaceSysctls {
			if !s.IsSetOrAbsent() {
				t.Errorf("%s was not restored", s)
			}
		}
		return nil
	})
	if d := n.loop.Status().Drift; d["namespace"] != 1 {
		t.Errorf("drift %v", d)
	}
}

// heddle keeps no descriptor that would keep a foreign namespace alive.
func TestForeignNamespaceIsNotKeptOpen(t *testing.T) {
	n := newNode(t)
	ns := n.Workload(t, "w1")
	e := datapathtest.Endpoint{N: 1, NS: ns}
	n.o.Endpoints = []datapathtest.Endpoint{e}
	n.apply(t, e.Owner())
	links, err := filepath.Glob("/proc/self/fd/*")
	must(t, err)
	for _, l := range links {
		if to, _ := os.Readlink(l); to == fmt.Sprintf("net:[%d]", ns.Inode) || to == ns.Path {
			t.Errorf("%s holds %s", l, to)
		}
	}
	if len(n.workloads) > 0 {
		t.Errorf("%d open handles", len(n.workloads))
	}
}

func TestHostAddresses(t *testing.T) {
	n := newNode(t)
	path := hostPath(n.host)
	n.apply(t)
	ip(t, path, "link", "set", "eth0", "mtu", "1480")
	ip(t, path, "addr", "add", "2001:db8::1/64", "dev", "eth0", "nodad")
	ip(t, path, "link", "add", "name", "br-x", "type", "bridge")
	ip(t, path, "addr", "add", "172.18.0.1/16", "dev", "br-x")
	got, err := n.Host.GlobalAddrs()
	must(t, err)
	want := []hostinfo.HostAddr{
		{Addr: netip.MustParseAddr("172.18.0.1"), Link: "br-x", MTU: 1500, Bits: 16, Virtual: true},
		{Addr: vtep(0), Link: "eth0", MTU: 1480, Bits: 24},
		{Addr: netip.MustParseAddr("2001:db8::1"), Link: "eth0", MTU: 1480, Bits: 64},
	}
	if !slices.Equal(got, want) {
		t.Errorf("addresses %v, want %v", got, want)
	}
	if name, mtu, err := n.Host.LinkMTU(vtep(0)); name != "eth0" || mtu != 1480 || err != nil {
		t.Errorf("link of %s: %s %d %v", vtep(0), name, mtu, err)
	}
	if names, err := n.Host.LinkNames(datapath.NS{}); err != nil || !slices.Equal(names, []string{"lo", "eth0", "br-x"}) {
		t.Errorf("links %v, %v", names, err)
	}
	if states, err := n.Host.LinkStates(); err != nil || !maps.Equal(states, map[string]string{"lo": "up", "eth0": "up", "br-x": "down"}) {
		t.Errorf("links are %v, %v", states, err)
	}
	if _, err := n.Host.LinkNames(datapath.NS{Path: "/nonexistent"}); datapath.FaultOf(err) != datapath.NoNamespace {
		t.Errorf("links of a missing namespace: %v", err)
	}
	if _, _, err := n.Host.LinkMTU(vtep(9)); err == nil {
		t.Error("LinkMTU succeeded for an unassigned address")
	}
}

func TestFeatures(t *testing.T) {
	needRoot(t)
	for _, f := range hostinfo.Features() {
		if f.Err != nil {
			t.Errorf("%s: %v", f.Name, f.Err)
		}
	}
}

// After a restart, a new endpoint can take the interface name that an old endpoint still has.
func TestInterfaceNameIsReused(t *testing.T) {
	n := newNode(t)
	ns := n.Workload(t, "w1")
	old := datapathtest.Endpoint{N: 1, NS: ns}
	n.o.Endpoints = []datapathtest.Endpoint{old}
	n.apply(t, old.Owner())
	n.stop()
	n.Close()
	h := &host{Kernel: New(Config{Host: hostPath(n.host), Netns: n.dir}), dir: n.dir, lab: n.lab}
	t.Cleanup(h.Close) // after the loop has ended
	again := startNode(t, h, n.o)
	next := datapathtest.Endpoint{N: 2, NS: ns}
	again.o.Endpoints = []datapathtest.Endpoint{next}
	again.apply(t, next.Owner())
	again.o.Endpoints = []datapathtest.Endpoint{next, old} // on a name conflict, the first keeps it
	gen := again.loop.Set(again.o.Config())
	must(t, again.loop.Wait(t.Context(), gen, next.Owner()))
	if err := again.loop.Wait(t.Context(), gen, old.Owner()); err == nil {
		t.Error("two endpoints have one interface name")
	}
	if l := ip(t, ns.Path, "link", "show", "eth0"); !strings.Contains(l, next.MAC().String()) {
		t.Errorf("the first one's interface is gone:\n%s", l)
	}
	again.stop()
}

// The host may have links with the same names as heddle's, which are in other namespaces. Before
// 6.2, Linux looks up the name of a new link in the namespace of the request.
func TestHostLinkWithSameName(t *testing.T) {
	n := newNode(t)
	ip(t, hostPath(n.host), "link", "add", n.o.Config().Links[1].Name, "type", "bridge")
	n.apply(t)
	ip(t, hostPath(n.host), "link", "del", n.o.Config().Links[1].Name) // fails if heddle has removed it
}
