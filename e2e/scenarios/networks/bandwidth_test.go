//go:build linux

package networks

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// checkLimited downloads 4 MiB into a workload, and checks that this takes as long as a limit of
// mbits requires. A busy machine only makes it slower; e2e/bench measures how close it comes.
func checkLimited(env harness.Env, mbits float64, h *lab.Host, workload string, from netip.AddrPort) {
	env.T.Helper()
	start := time.Now()
	err := h.Run(env.T.Context(), "sh", "-c", strings.Join(harness.InNetns(workload, probe.Args("fetch", "-timeout", "1m", "'http://"+from.String()+"/bulk'")), " ")+" >/dev/null")
	const burst = 0.02 // seconds
	if took, least := time.Since(start).Seconds(), 8*(4<<20)/(mbits*1e6)-burst; err != nil || took < least {
		env.T.Errorf("the download from %s to %s took %.2f s, want at least %.2f s: %v", from, workload, took, least, err)
	}
}

func TestBandwidthLimits(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	env.Heddle(m, "network", "create", "app", "--subnet", "10.82.0.0/24,fd00:82::/64")
	far, near := env.Attach(m, "far", "app"), env.Attach(a, "near", "app")
	web := env.Attach(a, "web", "app", "--rate-in", "80mbit", "--rate-out", "60Mbit/s", "-p", "8082:80")
	env.ServeIn(m, "far")
	env.ServeIn(a, "near")
	env.ServeIn(a, "web")
	http := func(p netip.Prefix) netip.AddrPort { return netip.AddrPortFrom(p.Addr(), 80) }
	run := func(name string, step func(env harness.Env)) {
		t.Run(name, func(t *testing.T) { step(env.InSubtest(t)) })
	}

	run("invalid", func(env harness.Env) {
		env.HeddleFails(a, 2, []string{"unit is missing", "50mbit"}, "attach", "x", "--network", "app", "--rate-in", "50")
		env.HeddleFails(a, 2, []string{"ambiguous", "50mbit"}, "attach", "x", "--network", "app", "--rate-out", "50mbps")
		env.HeddleFails(m, 1, []string{"not running on this node"}, "endpoint", "update", "web", "--rate-in", "1mbit")
		env.HeddleFails(a, 1, []string{"driver macvlan does not support limits"},
			"attach", "x", "--network", env.CreateNetwork(a, "-d", "macvlan"), "--rate-in", "1mbit")
	})
	run("every path", func(env harness.Env) {
		env.CheckShapers(a, "web", "80Mbit", "60Mbit")
		checkLimited(env, 80, a, "web", http(far.IPv4))
		checkLimited(env, 80, a, "web", http(near.IPv6))
		checkLimited(env, 60, m, "far", http(web.IPv6))
		checkLimited(env, 60, a, "near", http(web.IPv4))
		checkLimited(env, 60, m, "far", netip.AddrPortFrom(a.Addr(), 8082))
	})
	run("diagnostics", func(env harness.Env) {
		trace := env.AwaitTrace(a, "", "", "web", "far")
		for rate, path := range map[string]harness.TracedPath{"60mbit": trace.There, "80mbit": trace.Back} {
			if !slices.ContainsFunc(path.Stages, func(s harness.TracedStage) bool {
				return s.Name == "bandwidth limit" && strings.HasPrefix(s.Found, rate)
			}) {
				env.T.Errorf("the trace lacks the limit of %s: %+v", rate, path.Stages)
			}
		}
		env.AwaitFinding(a, "bandwidth", "ok", "web in network app is limited to in 80mbit, out 60mbit")
	})
	run("changes and restarts lose nothing", func(env harness.Env) {
		env.CheckReachable(m, "far", web)
		stop := env.StartPing(m, "far", harness.EndpointAddrs(web)...)
		env.Heddle(a, "endpoint", "update", "web", "--rate-in", "70mbit")
		env.CheckShapers(a, "web", "70Mbit", "60Mbit")
		env.Heddle(a, "endpoint", "update", "web", "--rate-out", "40mbit")
		env.RestartDaemon(a)
		stop()
		env.CheckShapers(a, "web", "70Mbit", "40Mbit")
		checkLimited(env, 40, m, "far", http(web.IPv4))
	})
	run("added and removed", func(env harness.Env) {
		const series = `heddle_network_rate_limited_packets_total{limit="out",network="app"}`
		env.Heddle(a, "attach", "near", "--network", "app", "--rate-out", "100kbit")
		env.CheckReachable(a, "near", far)
		env.CheckShapers(a, "near", "", "100Kbit")
		before := env.Metrics(a)[series]
		env.WaitFor(harness.SlowTimeout, "drops are counted", func(ctx context.Context) error {
			// Many sockets, because each one blocks before it fills the queue.
			err := a.Run(ctx, "sh", "-c", "for i in 1 2 3 4 5 6 7 8; do "+strings.Join(harness.InNetns("near", probe.Args("publish", strings.Repeat("x", 1000), "20", "0s", far.IPv4.Addr().String()+":9")), " ")+"; done")
			if err == nil && env.Metrics(a)[series] == before {
				err = fmt.Errorf("%s is unchanged", series)
			}
			return err
		})
		env.Heddle(a, "endpoint", "update", "near", "--network", "app", "--rate-out", "unlimited")
		env.CheckShapers(a, "near", "", "")
		env.CheckReachable(a, "near", far)
	})
	run("cannot be lifted from inside", func(env harness.Env) {
		env.Attach(a, "admin", "app", "--rate-out", "1mbit")
		env.CheckGuardCannotBeSkipped(a, "admin", 1, near)
	})
	run("virtual machine", func(env harness.Env) {
		vm := env.Attach(a, "vm1", "app", "--tap", "tap0", "--rate-in", "40mbit", "--rate-out", "40mbit")
		env.Sh(a, "ip netns add guest")
		env.T.Cleanup(func() { _ = a.Run(context.Background(), "ip", "netns", "del", "guest") })
		harness.VMEnv{Env: env}.Boot(a, vm, "eth0")
		env.ServeIn(a, "guest")
		checkLimited(env, 40, a, "guest", http(far.IPv4))
		checkLimited(env, 40, m, "far", http(vm.IPv4))
	})
	run("bridge network", func(env harness.Env) {
		network := env.CreateNetwork(a, "-d", "bridge")
		server := env.Attach(a, "server", network, "--rate-out", "80mbit")
		env.Attach(a, "client", network)
		env.ServeIn(a, "server")
		checkLimited(env, 80, a, "client", http(server.IPv4))
	})
}

// Docker's network and endpoint options enable multicast and set bandwidth limits.
func TestDockerTrafficOptions(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := hosts.Host(1)
	env := hosts.StartEngines(hosts.Hosts())
	env.Docker(h, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "-o", "multicast", "-o", "multicast-rate=50", "lan")
	env.RunContainer(h, "web", "name=lan,driver-opt=rate-in=50mbit,driver-opt=rate-out=10mbit")
	env.WaitFor(harness.SlowTimeout, "the network and the container have their names", func(ctx context.Context) error {
		rate, err := env.Do(ctx, h, "network", "inspect", "lan", "--format", "{{.MulticastRate}}")
		if state := env.Endpoint(h, "web").State; err == nil && (rate != "50" || state != "ready") {
			err = fmt.Errorf("the multicast rate is %s and the endpoint is %q", rate, state)
		}
		return err
	})
	env.CheckShapers(h, "web", "50Mbit", "10Mbit")
	env.Heddle(h, "endpoint", "update", "web", "--rate-in", "20mbit")
	env.CheckShapers(h, "web", "20Mbit", "10Mbit")
	env.Docker(h, "rm", "-f", "web")
	env.Docker(h, "network", "rm", "lan")
}
