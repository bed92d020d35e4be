//go:build linux

package networks

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// awaitEndpointState waits until a workload has the given state on its own node.
func awaitEndpointState(env harness.Env, h *lab.Host, name, state string) {
	env.T.Helper()
	env.WaitFor(testenv.Timeout, name+" is "+state, func(context.Context) error {
		if e := env.Endpoint(h, name); e.State != state {
			return fmt.Errorf("the state is %q", e.State)
		}
		return nil
	})
}

// If a workload's namespace is deleted, or replaced by one with the same name, other nodes remove
// its FDB entries. The workload gets its addresses back when it is attached again.
//
//heddle:tier core
func TestLostNamespace(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	net := env.CreateNetwork(a, "--ipv6")
	env.Attach(a, "peer", net)
	env.Sh(b, "ip netns add lost-x")
	t.Cleanup(func() { _ = b.Run(context.Background(), "ip", "netns", "del", "lost-x") })
	x := env.Attach(b, "x", net, "--netns", "lost-x")
	env.CheckReachable(a, "peer", x)
	// The old namespace stays open while it is replaced. Otherwise the kernel may reuse its inode
	// number, and heddle would repair the endpoint in the new namespace instead.
	for _, loss := range []string{"exec 3</run/netns/lost-x && ip netns del lost-x && ip netns add lost-x", "ip netns del lost-x"} {
		env.Sh(b, loss)
		awaitEndpointState(env, b, "x", "lost")
		env.WaitFor(testenv.Timeout, "the peer removes the FDB entry", func(ctx context.Context) error { return env.CheckFDBEntry(ctx, a, x.MAC, false) })
		if out := env.Heddle(b, "status"); !strings.Contains(out, "heddle detach x") {
			t.Errorf("status does not suggest a detach: %s", out)
		}
		if !strings.Contains(loss, "netns add") {
			env.Sh(b, "ip netns add lost-x")
		}
		again := env.Attach(b, "x", net, "--netns", "lost-x")
		if again.IPv4 != x.IPv4 || again.IPv6 != x.IPv6 {
			t.Errorf("the addresses of x changed from %s and %s to %s and %s", x.IPv4, x.IPv6, again.IPv4, again.IPv6)
		}
		env.CheckReachable(a, "peer", again)
	}
}

// A running workload can connect to and disconnect from several networks. Its interfaces are
// numbered in order, and its default route is chosen by priority, then by network name.
//
//heddle:tier core
func TestSeveralNetworks(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	nets := map[string]string{}
	for _, n := range []string{"alpha", "beta", "gamma"} {
		env.Heddle(a, "network", "create", "multi-"+n)
		nets[n] = "multi-" + n
		env.Attach(b, "peer-"+n, nets[n])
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
		env.WaitFor(testenv.Timeout, "the default route", func(ctx context.Context) error {
			out, err := a.Output(ctx, harness.InNetns("web", strings.Fields("ip route get 203.0.113.7"))...)
			if err == nil && !strings.Contains(out, "dev "+want+" ") {
				err = fmt.Errorf("the route does not use %s: %s", want, out)
			}
			return err
		})
	}
	env.Attach(a, "web", nets["beta"])
	via("eth0")
	env.Heddle(a, "network", "connect", nets["alpha"], "web")
	via("eth1") // alpha sorts before beta
	env.Heddle(a, "network", "connect", nets["gamma"], "web", "--ifname", "lan0", "--gw-priority", "7")
	via("lan0")
	for n := range nets {
		env.CheckReachable(a, "web", env.Endpoint(b, "peer-"+n))
	}
	if err := a.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := a.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	via("lan0")
	env.Heddle(a, "network", "disconnect", nets["gamma"], "web")
	via("eth1")
	env.CheckReachable(a, "web", env.Endpoint(b, "peer-beta"))
	env.HeddleFails(a, 1, []string{"not attached"}, "network", "disconnect", nets["gamma"], "web")
	env.HeddleFails(a, 1, []string{"not attached", "heddle attach"}, "network", "connect", nets["gamma"], "nobody")
}

// A host that is attached as an endpoint and the workloads reach each other. The host's default
// route does not change.
func TestHostEndpoint(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	net := env.CreateNetwork(a, "--ipv6")
	near, far := env.Attach(a, "near", net), env.Attach(b, "far", net)
	before, err := a.Output(t.Context(), "ip", "route", "show", "default")
	if err != nil {
		t.Fatal(err)
	}
	host := env.Attach(a, "host", net, "--host")
	for _, e := range []cluster.Endpoint{near, far} {
		for _, to := range harness.EndpointAddrs(e) {
			if err := a.Run(t.Context(), probe.Args("ping", to.String())...); err != nil {
				t.Errorf("the host does not reach %s: %v", e.Name, err)
			}
		}
	}
	env.CheckReachable(a, "near", host)
	env.CheckReachable(b, "far", host)
	env.Attach(a, "stranger", env.CreateNetwork(a))
	if env.Ping(a, "stranger", far.IPv4.Addr()) == nil {
		t.Error("a workload of another network reached this one through the attached host")
	}
	if after, _ := a.Output(t.Context(), "ip", "route", "show", "default"); after != before {
		t.Errorf("the host's default route changed from %q to %q", before, after)
	}
	env.Heddle(a, "detach", "host")
	if out, _ := a.Output(t.Context(), "ip", "-o", "link"); strings.Contains(out, host.Interface+":") {
		t.Errorf("the host's interface remains after the detach: %s", out)
	}
	hidden := env.CreateNetwork(a, "--subnet", "192.168.0.0/16")
	env.HeddleFails(a, 1, []string{"192.168.77.0/24", "overlaps"}, "attach", "host", "--network", hidden, "--host")
}

// A reboot destroys all kernel objects and namespaces. The node restores its workloads from disk,
// with the same addresses and without a manager.
//
//heddle:tier core
func TestHostReboot(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	net := env.CreateNetwork(m, "--ipv6")
	env.Attach(a, "peer", net)
	env.Sh(b, "ip netns add given")
	made, given := env.Attach(b, "made", net), env.Attach(b, "given", net, "--netns", "given")
	if err := m.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.SimulateReboot(b)
	env.Sh(b, "ip netns add given")
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	awaitEndpointState(env, b, "made", "ready")
	awaitEndpointState(env, b, "given", "lost")
	if e := env.Endpoint(b, "made"); e.IPv4 != made.IPv4 || e.MAC != made.MAC {
		t.Errorf("workload made changed from %s %s to %s %s", made.IPv4, made.MAC, e.IPv4, e.MAC)
	}
	env.WaitFor(testenv.Timeout, "workload made is reachable", func(context.Context) error { return env.Ping(a, "peer", made.IPv4.Addr()) })
	env.CheckReachable(a, "peer", made)
	again := env.Attach(b, "given", net, "--netns", "given")
	if again.IPv4 != given.IPv4 {
		t.Errorf("the address of workload given changed from %s to %s", given.IPv4, again.IPv4)
	}
	env.CheckReachable(a, "peer", again)
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
}
