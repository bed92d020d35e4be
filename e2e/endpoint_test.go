//go:build linux

package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// awaitEndpointState waits until a workload has the given state on its own node.
func (env testEnv) awaitEndpointState(h *lab.Host, name, state string) {
	env.t.Helper()
	env.waitFor(testenv.Timeout, name+" is "+state, func(context.Context) error {
		if e := env.endpoint(h, name); e.State != state {
			return fmt.Errorf("the state is %q", e.State)
		}
		return nil
	})
}

// If a workload's namespace is deleted, or replaced by one with the same name, other nodes remove
// its FDB entries. The workload gets its addresses back when it is attached again.
func TestLostNamespace(t *testing.T) {
	t.Parallel()
	env := sharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	net := env.createNetwork(a, "--ipv6")
	env.attach(a, "peer", net)
	env.sh(b, "ip netns add lost-x")
	t.Cleanup(func() { _ = b.Run(context.Background(), "ip", "netns", "del", "lost-x") })
	x := env.attach(b, "x", net, "--netns", "lost-x")
	env.checkReachable(a, "peer", x)
	// The old namespace stays open while it is replaced. Otherwise the kernel may reuse its inode
	// number, and heddle would repair the endpoint in the new namespace instead.
	for _, loss := range []string{"exec 3</run/netns/lost-x && ip netns del lost-x && ip netns add lost-x", "ip netns del lost-x"} {
		env.sh(b, loss)
		env.awaitEndpointState(b, "x", "lost")
		env.waitFor(testenv.Timeout, "the peer removes the FDB entry", func(ctx context.Context) error { return env.checkFDBEntry(ctx, a, x.MAC, false) })
		if out := env.heddle(b, "status"); !strings.Contains(out, "heddle detach x") {
			t.Errorf("status does not suggest a detach: %s", out)
		}
		if !strings.Contains(loss, "netns add") {
			env.sh(b, "ip netns add lost-x")
		}
		again := env.attach(b, "x", net, "--netns", "lost-x")
		if again.IPv4 != x.IPv4 || again.IPv6 != x.IPv6 {
			t.Errorf("the addresses of x changed from %s and %s to %s and %s", x.IPv4, x.IPv6, again.IPv4, again.IPv6)
		}
		env.checkReachable(a, "peer", again)
	}
}

// A running workload can connect to and disconnect from several networks. Its interfaces are
// numbered in order, and its default route is chosen by priority, then by network name.
func TestSeveralNetworks(t *testing.T) {
	t.Parallel()
	env := sharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	nets := map[string]string{}
	for _, n := range []string{"alpha", "beta", "gamma"} {
		env.heddle(a, "network", "create", "multi-"+n)
		nets[n] = "multi-" + n
		env.attach(b, "peer-"+n, nets[n])
	}
	t.Cleanup(func() {
		for _, h := range []*lab.Host{a, b} {
			for _, name := range []string{"web", "peer-alpha", "peer-beta", "peer-gamma"} {
				_, _ = env.Do(context.Background(), h, "detach", name)
			}
		}
		for _, n := range nets {
			_, _ = env.Do(context.Background(), a, "network", "rm", n)
		}
	})
	via := func(want string) {
		t.Helper()
		env.waitFor(testenv.Timeout, "the default route", func(ctx context.Context) error {
			out, err := a.Output(ctx, inNetns("web", strings.Fields("ip route get 203.0.113.7"))...)
			if err == nil && !strings.Contains(out, "dev "+want+" ") {
				err = fmt.Errorf("the route does not use %s: %s", want, out)
			}
			return err
		})
	}
	env.attach(a, "web", nets["beta"])
	via("eth0")
	env.heddle(a, "network", "connect", nets["alpha"], "web")
	via("eth1") // alpha sorts before beta
	env.heddle(a, "network", "connect", nets["gamma"], "web", "--ifname", "lan0", "--gw-priority", "7")
	via("lan0")
	for n := range nets {
		env.checkReachable(a, "web", env.endpoint(b, "peer-"+n))
	}
	if err := a.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := a.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	via("lan0")
	env.heddle(a, "network", "disconnect", nets["gamma"], "web")
	via("eth1")
	env.checkReachable(a, "web", env.endpoint(b, "peer-beta"))
	env.heddleFails(a, 1, []string{"not attached"}, "network", "disconnect", nets["gamma"], "web")
	env.heddleFails(a, 1, []string{"not attached", "heddle attach"}, "network", "connect", nets["gamma"], "nobody")
}

// A host that is attached as an endpoint and the workloads reach each other. The host's default
// route does not change.
func TestHostEndpoint(t *testing.T) {
	t.Parallel()
	env := sharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	net := env.createNetwork(a, "--ipv6")
	near, far := env.attach(a, "near", net), env.attach(b, "far", net)
	before, err := a.Output(t.Context(), "ip", "route", "show", "default")
	if err != nil {
		t.Fatal(err)
	}
	host := env.attach(a, "host", net, "--host")
	for _, e := range []cluster.Endpoint{near, far} {
		for _, to := range endpointAddrs(e) {
			if err := a.Run(t.Context(), probe.Args("ping", to.String())...); err != nil {
				t.Errorf("the host does not reach %s: %v", e.Name, err)
			}
		}
	}
	env.checkReachable(a, "near", host)
	env.checkReachable(b, "far", host)
	env.attach(a, "stranger", env.createNetwork(a))
	if env.ping(a, "stranger", far.IPv4.Addr()) == nil {
		t.Error("a workload of another network reached this one through the attached host")
	}
	if after, _ := a.Output(t.Context(), "ip", "route", "show", "default"); after != before {
		t.Errorf("the host's default route changed from %q to %q", before, after)
	}
	env.heddle(a, "detach", "host")
	if out, _ := a.Output(t.Context(), "ip", "-o", "link"); strings.Contains(out, host.Interface+":") {
		t.Errorf("the host's interface remains after the detach: %s", out)
	}
	hidden := env.createNetwork(a, "--subnet", "192.168.0.0/16")
	env.heddleFails(a, 1, []string{"192.168.77.0/24", "overlaps"}, "attach", "host", "--network", hidden, "--host")
}

// simulateReboot simulates a reboot of a host's network state and boot ID. It does not stop
// processes.
func (env testEnv) simulateReboot(h *lab.Host) {
	env.t.Helper()
	// The kernel destroys namespaces asynchronously. Delete their links first, so that they stop
	// responding.
	env.sh(h, `for n in $(ls /run/netns); do
			for l in $(ip -n $n -o link | cut -d: -f2 | cut -d@ -f1); do test $l = lo || ip -n $n link del $l 2>/dev/null || true; done
			ip netns del $n
		done
		nft flush ruleset
		echo 5bca2e8e-0000-4000-8000-000000000001 > /run/boot && mount --bind /run/boot /proc/sys/kernel/random/boot_id`)
}

// A reboot destroys all kernel objects and namespaces. The node restores its workloads from disk,
// with the same addresses and without a manager.
func TestHostReboot(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	net := env.createNetwork(m, "--ipv6")
	env.attach(a, "peer", net)
	env.sh(b, "ip netns add given")
	made, given := env.attach(b, "made", net), env.attach(b, "given", net, "--netns", "given")
	if err := m.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.simulateReboot(b)
	env.sh(b, "ip netns add given")
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.awaitEndpointState(b, "made", "ready")
	env.awaitEndpointState(b, "given", "lost")
	if e := env.endpoint(b, "made"); e.IPv4 != made.IPv4 || e.MAC != made.MAC {
		t.Errorf("workload made changed from %s %s to %s %s", made.IPv4, made.MAC, e.IPv4, e.MAC)
	}
	env.waitFor(testenv.Timeout, "workload made is reachable", func(context.Context) error { return env.ping(a, "peer", made.IPv4.Addr()) })
	env.checkReachable(a, "peer", made)
	again := env.attach(b, "given", net, "--netns", "given")
	if again.IPv4 != given.IPv4 {
		t.Errorf("the address of workload given changed from %s to %s", given.IPv4, again.IPv4)
	}
	env.checkReachable(a, "peer", again)
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
}
