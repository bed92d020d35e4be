//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// checkLimited downloads 4 MiB into a workload, and checks that this takes as long as a limit of
// mbits requires. A busy machine only makes it slower; e2e/bench measures how close it comes.
func (env testEnv) checkLimited(mbits float64, h *lab.Host, workload string, from netip.AddrPort) {
	env.t.Helper()
	start := time.Now()
	err := h.Run(env.t.Context(), "sh", "-c", strings.Join(inNetns(workload, probe.Args("fetch", "-timeout", "1m", "'http://"+from.String()+"/bulk'")), " ")+" >/dev/null")
	const burst = 0.02 // seconds
	if took, least := time.Since(start).Seconds(), 8*(4<<20)/(mbits*1e6)-burst; err != nil || took < least {
		env.t.Errorf("the download from %s to %s took %.2f s, want at least %.2f s: %v", from, workload, took, least, err)
	}
}

// checkShapers checks an endpoint's limits in `endpoint inspect` and in the kernel. They are given as
// tc prints them, or "".
func (env testEnv) checkShapers(h *lab.Host, workload, in, out string) {
	env.t.Helper()
	if got, want := env.heddle(h, "endpoint", "inspect", workload, "--format", "{{.RateIn}}/{{.RateOut}}"), strings.ToLower(in+"/"+out); got != want {
		env.t.Errorf("the limits of %s are %q, want %q", workload, got, want)
	}
	e := env.endpoint(h, workload)
	for link, rate := range map[string]string{"ep-": in, "out": out} {
		got := env.shell(h.Name(), fmt.Sprintf("tc -n heddle-%.12s qdisc show dev %s%.12s", e.NetworkID, link, e.ID))
		if strings.Contains(got, "tbf") != (rate != "") || !strings.Contains(got, rate) {
			env.t.Errorf("the qdiscs of link %s%.12s are %q, want rate %q", link, e.ID, got, rate)
		}
	}
}

func TestBandwidthLimits(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	env.heddle(m, "network", "create", "app", "--subnet", "10.82.0.0/24,fd00:82::/64")
	far, near := env.attach(m, "far", "app"), env.attach(a, "near", "app")
	web := env.attach(a, "web", "app", "--rate-in", "80mbit", "--rate-out", "60Mbit/s", "-p", "8082:80")
	env.serveIn(m, "far")
	env.serveIn(a, "near")
	env.serveIn(a, "web")
	http := func(p netip.Prefix) netip.AddrPort { return netip.AddrPortFrom(p.Addr(), 80) }
	run := func(name string, step func(env testEnv)) {
		t.Run(name, func(t *testing.T) { step(testEnv{env.Cluster, t, env.finalChecks}) })
	}

	run("invalid", func(env testEnv) {
		env.heddleFails(a, 2, []string{"unit is missing", "50mbit"}, "attach", "x", "--network", "app", "--rate-in", "50")
		env.heddleFails(a, 2, []string{"ambiguous", "50mbit"}, "attach", "x", "--network", "app", "--rate-out", "50mbps")
		env.heddleFails(m, 1, []string{"not running on this node"}, "endpoint", "update", "web", "--rate-in", "1mbit")
		env.heddleFails(a, 1, []string{"driver macvlan does not support limits"},
			"attach", "x", "--network", env.createNetwork(a, "-d", "macvlan"), "--rate-in", "1mbit")
	})
	run("every path", func(env testEnv) {
		env.checkShapers(a, "web", "80Mbit", "60Mbit")
		env.checkLimited(80, a, "web", http(far.IPv4))
		env.checkLimited(80, a, "web", http(near.IPv6))
		env.checkLimited(60, m, "far", http(web.IPv6))
		env.checkLimited(60, a, "near", http(web.IPv4))
		env.checkLimited(60, m, "far", netip.AddrPortFrom(a.Addr(), 8082))
	})
	run("diagnostics", func(env testEnv) {
		trace := env.awaitTrace(a, "", "", "web", "far")
		for rate, path := range map[string]tracedPath{"60mbit": trace.There, "80mbit": trace.Back} {
			if !slices.ContainsFunc(path.Stages, func(s tracedStage) bool { return s.Name == "bandwidth limit" && strings.HasPrefix(s.Found, rate) }) {
				env.t.Errorf("the trace lacks the limit of %s: %+v", rate, path.Stages)
			}
		}
		env.awaitFinding(a, "bandwidth", "ok", "web in network app is limited to in 80mbit, out 60mbit")
	})
	run("changes and restarts lose nothing", func(env testEnv) {
		env.checkReachable(m, "far", web)
		stop := env.startPing(m, "far", endpointAddrs(web)...)
		env.heddle(a, "endpoint", "update", "web", "--rate-in", "70mbit")
		env.checkShapers(a, "web", "70Mbit", "60Mbit")
		env.heddle(a, "endpoint", "update", "web", "--rate-out", "40mbit")
		env.restartDaemon(a)
		stop()
		env.checkShapers(a, "web", "70Mbit", "40Mbit")
		env.checkLimited(40, m, "far", http(web.IPv4))
	})
	run("added and removed", func(env testEnv) {
		const series = `heddle_network_rate_limited_packets_total{limit="out",network="app"}`
		env.heddle(a, "attach", "near", "--network", "app", "--rate-out", "100kbit")
		env.checkReachable(a, "near", far)
		env.checkShapers(a, "near", "", "100Kbit")
		before := env.metrics(a)[series]
		env.waitFor(slowTimeout, "drops are counted", func(ctx context.Context) error {
			// Many sockets, because each one blocks before it fills the queue.
			err := a.Run(ctx, "sh", "-c", "for i in 1 2 3 4 5 6 7 8; do "+strings.Join(inNetns("near", probe.Args("publish", strings.Repeat("x", 1000), "20", "0s", far.IPv4.Addr().String()+":9")), " ")+"; done")
			if err == nil && env.metrics(a)[series] == before {
				err = fmt.Errorf("%s is unchanged", series)
			}
			return err
		})
		env.heddle(a, "endpoint", "update", "near", "--network", "app", "--rate-out", "unlimited")
		env.checkShapers(a, "near", "", "")
		env.checkReachable(a, "near", far)
	})
	run("cannot be lifted from inside", func(env testEnv) {
		env.attach(a, "admin", "app", "--rate-out", "1mbit")
		env.checkGuardCannotBeSkipped(a, "admin", far)
	})
	run("virtual machine", func(env testEnv) {
		vm := env.attach(a, "vm1", "app", "--tap", "tap0", "--rate-in", "40mbit", "--rate-out", "40mbit")
		env.sh(a, "ip netns add guest")
		env.t.Cleanup(func() { _ = a.Run(context.Background(), "ip", "netns", "del", "guest") })
		vmEnv{testEnv: env}.boot(a, vm, "eth0")
		env.serveIn(a, "guest")
		env.checkLimited(40, a, "guest", http(far.IPv4))
		env.checkLimited(40, m, "far", http(vm.IPv4))
	})
	run("bridge network", func(env testEnv) {
		network := env.createNetwork(a, "-d", "bridge")
		server := env.attach(a, "server", network, "--rate-out", "80mbit")
		env.attach(a, "client", network)
		env.serveIn(a, "server")
		env.checkLimited(80, a, "client", http(server.IPv4))
	})
}

// Docker's network and endpoint options enable multicast and set bandwidth limits.
func TestDockerTrafficOptions(t *testing.T) {
	t.Parallel()
	hosts := startCluster(t, cluster.Config{Managers: 1})
	h := hosts.Host(1)
	env := hosts.startEngines(hosts.Hosts())
	env.docker(h, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "-o", "multicast", "-o", "multicast-rate=50", "lan")
	env.runContainer(h, "web", "name=lan,driver-opt=rate-in=50mbit,driver-opt=rate-out=10mbit")
	env.waitFor(slowTimeout, "the network and the container have their names", func(ctx context.Context) error {
		rate, err := env.Do(ctx, h, "network", "inspect", "lan", "--format", "{{.MulticastRate}}")
		if state := env.endpoint(h, "web").State; err == nil && (rate != "50" || state != "ready") {
			err = fmt.Errorf("the multicast rate is %s and the endpoint is %q", rate, state)
		}
		return err
	})
	env.checkShapers(h, "web", "50Mbit", "10Mbit")
	env.heddle(h, "endpoint", "update", "web", "--rate-in", "20mbit")
	env.checkShapers(h, "web", "20Mbit", "10Mbit")
	env.docker(h, "rm", "-f", "web")
	env.docker(h, "network", "rm", "lan")
}
