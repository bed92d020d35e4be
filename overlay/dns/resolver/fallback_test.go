//go:build linux

package resolver

import (
	"fmt"
	"log/slog"
	"net/netip"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/hostdns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// refuseAll refuses every external name in a network that has a policy.
type refuseAll struct{ Policies }

func (refuseAll) Admit(*zone.Client, string) dns.Admission { return dns.Refuse }

// newNamespace returns a network namespace whose loopback interface is up.
func newNamespace(t *testing.T) datapath.NS {
	t.Helper()
	holder := exec.Command("sleep", "infinity")
	holder.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if err := holder.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = holder.Process.Kill(); _ = holder.Wait() })

	path := fmt.Sprintf("/proc/%d/ns/net", holder.Process.Pid)
	inode, err := netns.Inode(path)
	if err != nil {
		t.Fatal(err)
	}
	ns := datapath.NS{Path: path, Inode: inode}
	runIn(t, ns, "ip", "link", "set", "lo", "up")
	return ns
}

func runIn(t *testing.T, ns datapath.NS, args ...string) string {
	t.Helper()
	out, err := exec.Command("nsenter", append([]string{"--net=" + ns.Path}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", args, err, out)
	}
	return string(out)
}

func tableWithPolicy(ns datapath.NS, hasPolicy bool) *zone.Table {
	network := overlay.Network{ID: "b0"}
	if hasPolicy {
		network.Policy = &overlay.NetworkPolicy{}
	}
	return (*zone.Table)(nil).Next(zone.Input{
		Networks: []zone.Network{{Network: network}},
		Local: []zone.Endpoint{{
			ID: "app", Network: "b0", Workload: "app", IPs: []netip.Addr{netip.MustParseAddr("10.1.0.2")}, Namespace: ns,
		}},
	})
}

// The daemon may stop after it has set a table, but before the next SyncSockets.
func TestCloseLeavesTheFallbackOfTheLatestPolicy(t *testing.T) {
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "nsenter")

	engines := []struct {
		name       string
		create     func(*Resolver, datapath.NS) *listener
		addr       netip.Addr
		intercept  []netip.Addr
		restricted func(rules string) bool
	}{
		{
			name: "Docker", create: (*Resolver).newContainerListener, addr: dockerResolver.Addr(),
			restricted: func(rules string) bool { return strings.Contains(rules, "chain refuse") },
		},
		{
			name: "Podman", create: (*Resolver).newPodmanListener, addr: zone.Loopback,
			intercept: []netip.Addr{netip.MustParseAddr("10.89.0.1")},
			restricted: func(rules string) bool {
				return strings.Contains(rules, "10.89.0.1") && !strings.Contains(rules, "@closed-")
			},
		},
	}
	for _, engine := range engines {
		for _, policy := range []struct{ before, after bool }{{false, true}, {true, false}, {false, false}, {true, true}} {
			t.Run(fmt.Sprintf("%s %+v", engine.name, policy), func(t *testing.T) {
				ns, log := newNamespace(t), slog.New(slog.DiscardHandler)
				k := kernel.New(kernel.Config{Host: ns.Path})
				t.Cleanup(func() { k.Close() })
				r := New(Config{
					Kernel: k, Servers: dns.NewServers(), Store: &FDStore{}, HostDNS: hostdns.NewKeeper(k.WatchHost, log),
					Policies: refuseAll{}, Log: log,
				})

				r.table.Store(tableWithPolicy(ns, policy.before))
				err := r.listen(listenerSpec{
					id: "app", ns: ns, addrs: []netip.Addr{engine.addr}, intercept: engine.intercept,
					create: func(ns datapath.NS) *listener { return engine.create(r, ns) },
				})
				if err != nil {
					t.Error(err)
				}

				// A service manager keeps the sockets, so the redirect stays.
				r.cfg.Store.socket = "unused"
				r.table.Store(tableWithPolicy(ns, policy.after))
				r.Close()

				rules := runIn(t, ns, "nft", "list", "ruleset")
				if got := engine.restricted(rules); got != policy.after {
					t.Errorf("names are restricted: %t, want %t:\n%.1500s", got, policy.after, rules)
				}
			})
		}
	}
}
