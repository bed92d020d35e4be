//go:build linux

package underlay

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// startRouted is like StartHosts, but puts a router between the hosts.
func startRouted(t *testing.T, cfg cluster.Config) (env harness.Env, r *lab.Router) {
	t.Helper()
	testenv.NeedTools(t, "sysctl")
	t.Cleanup(func() { // runs after the hosts have left the cluster
		if r != nil {
			r.Close()
		}
	})
	env = harness.StartHosts(t, cfg)
	for _, h := range env.Hosts() {
		env.MarkModified(h)
	}
	r, err := env.Route(cfg.Lab.IPv6)
	if err != nil {
		t.Fatal(err)
	}
	return env, r
}

// With a round trip of 250 ms, a lost SYN does not fail a join, and attach waits long enough for
// the other node. The test is not parallel, because a node that is short of CPU responds late.
func TestLongRoundTrip(t *testing.T) {
	env, router := startRouted(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	router.SetRoundTrip(250 * time.Millisecond)
	defer router.SetRoundTrip(0)
	dropped := router.DropSYN(5378)
	if err := env.Form(t.Context()); err != nil || !dropped() {
		t.Fatalf("join: %v; a SYN was dropped: %v", err, dropped())
	}
	env.Heddle(a, "network", "create", "blue")
	for _, h := range []*lab.Host{b, a} {
		out, err := h.Output(t.Context(), "sh", "-c", "heddle attach "+h.Name()+" --network blue 2>&1")
		if err != nil || strings.Contains(out, "warning") {
			t.Errorf("attach on %s: %v: %s", h.Name(), err, out)
		}
	}
}

// While two nodes cannot reach each other, an encrypted network works through a third. In an
// unencrypted one, the backends on one node leave the other's rotation. All diagnostics agree.
func TestOnePairIsPartitioned(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b, c := env.Host(1), env.Host(2), env.Host(3)
	network := env.CreateNetwork(a)
	vip := env.CreateVIPService(a, network)[0]
	env.StartBackend(a, "far", network)
	env.StartBackend(c, "near", network)
	env.Attach(b, "client", network)
	awaitBackends := func(want ...string) {
		t.Helper()
		env.WaitFor(2*testenv.Timeout, fmt.Sprint("the client uses ", want), func(context.Context) error {
			inClient := func(args []string) []string { return harness.InNetns("client", args) }
			got := env.Greet(b, inClient, vip, "-n", "16", "-timeout", "200ms")
			if len(got.Errors) > 0 || !slices.Equal(slices.Sorted(maps.Keys(got.By)), want) {
				return fmt.Errorf("%+v", got)
			}
			return nil
		})
	}
	sealed := env.CreateNetwork(a, "--encrypted")
	env.Attach(a, "vault", sealed)
	env.ServeIn(a, "vault")
	env.Attach(b, "safe", sealed)
	awaitBackends("far", "near")
	awaitServed(env, b, "safe", "vault")

	if err := env.Partition([]*lab.Host{a}, []*lab.Host{b}); err != nil {
		t.Fatal(err)
	}
	awaitBackends("near")
	awaitServed(env, b, "safe", "vault")
	env.Attach(a, "late", sealed)
	env.ServeIn(a, "late")
	awaitServed(env, b, "safe", "late")

	const relayed = "relayed through n3"
	const paths = "{{range .Peers}}{{.Name}} {{.State}} {{.Path.Kind}} {{.Path.Relay}},{{end}}"
	env.WaitForOutput(a, []string{"status", "--format", paths}, "n2 alive relayed n3,n3 alive  ,")
	env.WaitForOutput(b, []string{"status", "--format", paths}, "n1 alive relayed n3,n3 alive  ,")
	env.WaitForOutput(b, []string{"trace", "safe", "vault"}, "path     "+relayed)
	pair := "no direct path between n2 and n1: " + relayed
	env.AwaitFinding(b, "peers", "problem", pair)
	findings := slices.DeleteFunc(env.Doctor(b).Findings, func(f cluster.Finding) bool {
		return f.Verdict == "ok" || !strings.Contains(f.Found, "n1")
	})
	if len(findings) != 1 {
		t.Fatalf("doctor has %d findings about n1, want 1: %+v", len(findings), findings)
	}
	trace, err := env.Do(t.Context(), b, "trace", "client", "far")
	if err == nil {
		t.Errorf("the trace in the unencrypted network found no fault:\n%s", trace)
	}
	for _, want := range []string{pair, network, "--encrypted"} {
		if !strings.Contains(findings[0].Found, want) || !strings.Contains(trace, want) {
			t.Errorf("doctor or trace lacks %q:\n%s\n%s", want, findings[0].Found, trace)
		}
	}

	env.RestartDaemon(b)
	env.Attach(a, "later", sealed)
	env.ServeIn(a, "later")
	awaitServed(env, b, "safe", "later")
	awaitBackends("near")

	if err := env.EndPartitions(); err != nil {
		t.Fatal(err)
	}
	env.WaitForOutput(a, []string{"status", "--format", paths}, "n2 alive  ,n3 alive  ,")
	env.WaitForOutput(b, []string{"status", "--format", paths}, "n1 alive  ,n3 alive  ,")
	awaitBackends("far", "near")
	awaitServed(env, b, "safe", "vault")
	env.AwaitFinding(b, "peers", "ok", "reachable: n1, n3")

	// If only one port is blocked, doctor names it, and VXLAN stays in use.
	env.Must(env.ClosePort(5378, []*lab.Host{b}, []*lab.Host{a}))
	env.WaitForPath(b, a, "direct "+a.Addr().String()) // gossip has moved into WireGuard
	env.AwaitFinding(b, "port 5378/udp", "problem", "cannot reach n1")
	awaitBackends("far", "near")
	env.Must(env.EndPartitions())
}

// awaitServed waits until a workload on h gets the page of another, which ServeIn serves, by name.
func awaitServed(env harness.Env, h *lab.Host, client, server string) {
	env.T.Helper()
	env.WaitFor(harness.SlowTimeout, client+" reaches "+server, func(context.Context) error {
		out, err := env.HTTPGet(h, client, server)
		if err == nil && !strings.HasPrefix(out, "from "+server+",") {
			err = fmt.Errorf("got %q", out)
		}
		return err
	})
}

// TCP works in every kind of network and both address families if the underlay's MTU is small,
// whether the interfaces have that MTU or only the path, and whether or not the path sends ICMP
// errors. An explicit MTU is not changed.
func TestSmallPathMTU(t *testing.T) {
	harness.Parallel(t)
	for _, c := range []struct {
		name               string
		addr               func(*lab.Host) netip.Addr
		link, path, silent int // MTUs of the interfaces, the router, and a hop that sends no ICMP
		plain, encrypted   int // expected MTUs of the networks
	}{
		{"PPPoE", (*lab.Host).Addr, 1500, 1492, 0, 1442, 1362},
		{"VPN over IPv6", (*lab.Host).Addr6, 1280, 1500, 0, 1280, 1280},
		{"black hole", (*lab.Host).Addr, 1500, 1500, 1280, 1280, 1280},
		{"black hole over IPv6", (*lab.Host).Addr6, 1500, 1500, 1400, 1330, 1280},
	} {
		t.Run(c.name, func(t *testing.T) {
			harness.Parallel(t)
			env, router := startRouted(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true, MTU: c.link}})
			router.DropAbove(c.silent)
			if err := router.SetMTU(c.path); err != nil {
				t.Fatal(err)
			}
			a, b := env.Host(1), env.Host(2)
			env.Heddle(a, "init", "--advertise-addr", c.addr(a).String())
			env.Heddle(b, "join", netip.AddrPortFrom(c.addr(a), 5377).String(), "--token", env.Heddle(a, "token", "create", "worker", "-q"))
			env.Heddle(a, "network", "create", "plain", "--ipv6")
			env.Heddle(a, "network", "create", "encrypted", "--ipv6", "--encrypted")
			want := map[string]int{"plain": c.plain, "encrypted": c.encrypted}
			if c.path == 1492 { // its packets are fragmented, which fails for a batch in wireguard-go
				env.Heddle(a, "network", "create", "fixed", "--ipv6", "--encrypted", "-o", "mtu=1370")
				want["fixed"] = 1370
			}
			for name := range want {
				env.Attach(a, name, name)
				env.Attach(b, name, name)
				env.ServeIn(b, name)
			}
			for name, mtu := range want {
				awaitTransfers(env, a, b, name, mtu)
			}
		})
	}
}

// awaitTransfers waits until the workloads that are named after a network have the given MTU, and
// the one on a can download from the one on b over both address families.
func awaitTransfers(env harness.Env, a, b *lab.Host, network string, mtu int) {
	env.T.Helper()
	to := harness.EndpointAddrs(env.Endpoint(b, network))
	env.WaitFor(2*testenv.Timeout, "transfers in "+network, func(ctx context.Context) error {
		for _, h := range []*lab.Host{a, b} {
			out, err := h.Output(ctx, harness.InNetns(network, []string{"cat", "/sys/class/net/eth0/mtu"})...)
			if got := strings.TrimSpace(out); err != nil || got != fmt.Sprint(mtu) {
				return fmt.Errorf("the MTU on %s is %s, want %d: %v", h.Name(), got, mtu, err)
			}
		}
		for _, ip := range to {
			url := fmt.Sprintf("http://%s/bulk", netip.AddrPortFrom(ip, 80))
			if out, err := a.Output(ctx, harness.InNetns(network, probe.Args("fetch", "-timeout", "10s", url))...); err != nil {
				return fmt.Errorf("got %d bytes from %s: %w", len(out), ip, err)
			}
		}
		return nil
	})
}
