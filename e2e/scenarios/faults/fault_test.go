//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

//heddle:tier core
func TestLeaderFailover(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 3, Workers: 2})
	a, b := env.Host(4), env.Host(5)
	env.Heddle(a, "network", "create", "net", "--ipv6")
	env.Attach(a, "a", "net")
	e := env.Attach(b, "b", "net")
	env.Heddle(a, "service", "create", "shop", "--network", "net", "--selector", "tier=front", "--publish", "80")
	service := env.Heddle(a, "service", "inspect", "shop")
	done := env.StartPing(a, "a", e.IPv4.Addr())
	for round := range 2 {
		leader, err := env.Leader(t.Context(), a)
		if err != nil {
			t.Fatal(err)
		}
		if err := leader.KillDaemon(); err != nil {
			t.Fatal(err)
		}
		killed := time.Now()
		env.WaitFor(testenv.Timeout, "the next write", func(ctx context.Context) error {
			_, err := env.Do(ctx, a, "network", "create", fmt.Sprintf("after-%d", round))
			return err
		})
		t.Logf("the next write was accepted %s after the leader was killed", time.Since(killed).Round(time.Millisecond))
		env.Attach(b, fmt.Sprintf("c%d", round), "net") // from the lease
		if after := env.Heddle(a, "service", "inspect", "shop"); after != service {
			t.Errorf("the service changed from %s\nto %s", service, after)
		}
		if err := leader.StartDaemon(); err != nil {
			t.Fatal(err)
		}
		env.AwaitRole(a, leader.Name(), "manager")
		env.WaitFor(testenv.Timeout, "the old leader catches up", func(ctx context.Context) error {
			out, err := env.Do(ctx, leader, "network", "ls", "--format", "{{.Name}}")
			if err == nil && !strings.Contains(out, fmt.Sprintf("after-%d", round)) {
				err = fmt.Errorf("got networks %q", out)
			}
			return err
		})
	}
	done()
}

// While all managers are down, traffic keeps flowing and nodes attach workloads from their existing
// leases.
//
//heddle:tier core
func TestAllManagersDown(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := env.Host(2), env.Host(3)
	env.Heddle(a, "network", "create", "net", "--ipv6")
	env.Attach(a, "a", "net")
	e := env.Attach(b, "b", "net")
	done := env.StartPing(a, "a", e.IPv6.Addr())
	if err := env.Host(1).KillDaemon(); err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		late := env.Attach(b, fmt.Sprintf("late%d", i), "net")
		env.CheckReachable(a, "a", late)
	}
	env.Heddle(a, "status")
	env.Heddle(b, "detach", "late0")
	env.HeddleFails(a, 1, []string{"manager"}, "network", "create", "other")
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	again := env.Attach(b, "after-restart", "net")
	env.CheckReachable(a, "a", again)
	if err := errors.Join(b.KillDaemon(), a.KillDaemon(), a.StartDaemon()); err != nil { // a restarts, and no node can send it b's endpoints
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "a considers b dead", func(ctx context.Context) error {
		out, err := env.Do(ctx, a, "status")
		if err == nil && !regexp.MustCompile(b.Name()+" .* down").MatchString(out) {
			err = fmt.Errorf("got status %s", out)
		}
		return err
	})
	for start := time.Now(); time.Since(start) < 3*time.Second && !t.Failed(); { // three times a's retry interval
		env.CheckReachable(a, "a", again)
	}
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	done()
	if err := env.Host(1).StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "a write after the manager's return", func(ctx context.Context) error {
		_, err := env.Do(ctx, a, "network", "create", "other")
		return err
	})
}

// If the daemon is killed during an attach, the attach either completes or leaves nothing behind.
func TestDaemonKilledDuringAttach(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := env.Host(2), env.Host(3)
	env.Heddle(a, "network", "create", "net", "--ipv6")
	env.Attach(a, "a", "net")
	env.Attach(b, "warm", "net")
	completed := 0
	for i := range 8 {
		name := fmt.Sprintf("w%d", i)
		p, err := b.Start(lab.Command{Args: []string{"heddle", "attach", name, "--network", "net"}})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Duration(rand.IntN(40)) * time.Millisecond) // vary the time of the crash
		if err := b.KillDaemon(); err != nil {
			t.Fatal(err)
		}
		_ = p.Wait(t.Context())
		if err := b.StartDaemon(); err != nil {
			t.Fatal(err)
		}
		env.WaitFor(testenv.Timeout, name+" is attached or gone", func(ctx context.Context) error {
			e := env.Endpoint(b, name)
			if e.Name == "" {
				for _, path := range []string{"/run/netns/" + name, "/etc/netns/" + name} {
					if _, err := os.Stat(b.Path(path)); err == nil {
						return fmt.Errorf("the endpoint was removed, but %s remains", path)
					}
				}
				return nil
			}
			if e.State != "ready" {
				return fmt.Errorf("the endpoint is %s", e.State)
			}
			for _, addr := range harness.EndpointAddrs(e) {
				if err := env.Ping(a, "a", addr); err != nil {
					return err
				}
			}
			if conf, err := os.ReadFile(b.Path("/etc/netns/" + name + "/resolv.conf")); len(conf) == 0 {
				return fmt.Errorf("the workload's resolv.conf is empty or missing (%v)", err)
			}
			completed++
			return nil
		})
		env.Attach(b, name, "net") // attach is idempotent in either case
	}
	t.Logf("%d of 8 attaches completed", completed)
}

// A worker is partitioned, first briefly and then until it is considered dead. After the partition
// heals, both sides learn the changes that they missed.
//
//heddle:tier core
func TestWorkerCatchesUpAfterPartition(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := env.Host(2), env.Host(3)
	env.Heddle(a, "network", "create", "net", "--ipv6")
	for _, dead := range []bool{false, true} {
		gone, onB := env.Attach(a, fmt.Sprint("gone", dead), "net"), env.Attach(b, fmt.Sprint("b", dead), "net")
		if err := env.Partition([]*lab.Host{b}, []*lab.Host{env.Host(1), a}); err != nil {
			t.Fatal(err)
		}
		if dead {
			for _, side := range []struct {
				at   *lab.Host
				node string
			}{{a, "n3"}, {b, "n2"}} {
				env.AwaitNodeDead(side.at, side.node)
			}
			env.CheckResolves(a, gone.Name, onB.Name, onB) // a partition looks like a stopped daemon
		}
		newA, newB := env.Attach(a, fmt.Sprint("new-a", dead), "net"), env.Attach(b, fmt.Sprint("new-b", dead), "net")
		env.Heddle(a, "detach", gone.Name)
		if err := env.Heal(); err != nil {
			t.Fatal(err)
		}
		healed := time.Now()
		env.WaitFor(testenv.Timeout, "both sides converge", func(ctx context.Context) error {
			return errors.Join(env.CheckFDBEntry(ctx, b, newA.MAC, true), env.CheckFDBEntry(ctx, a, newB.MAC, true), env.CheckFDBEntry(ctx, b, gone.MAC, false))
		})
		t.Logf("both sides converged %s after the partition healed", time.Since(healed).Round(time.Millisecond))
		env.AwaitSuspended(a, "n3", false)
		env.AwaitSuspended(b, "n2", false)
		env.Heddle(a, "resolve", onB.Name, "--network", "net")
		for _, e := range []cluster.Endpoint{newB, onB} {
			env.CheckReachable(a, newA.Name, e)
		}
		env.CheckReachable(b, newB.Name, newA)
	}
}

// Three nodes converge with the rest: one that was down while endpoints changed, one that joins
// late with an empty disk, and one whose disk was restored from an old snapshot. The records that
// the last one published after the snapshot become invalid.
func TestNodesConverge(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 3, Spare: 1})
	a, offline, rolledBack, late := env.Host(2), env.Host(3), env.Host(4), env.Host(5)
	env.Heddle(a, "network", "create", "net", "--ipv6")
	keep := map[*lab.Host]cluster.Endpoint{}
	for _, h := range []*lab.Host{a, offline, rolledBack} {
		keep[h] = env.Attach(h, "keep-"+h.Name(), "net")
	}
	old := env.Attach(a, "old", "net")
	if err := offline.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Heddle(a, "detach", "old")
	young := env.Attach(a, "young", "net")

	if err := rolledBack.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Sh(rolledBack, "cp /var/lib/heddle/node.db /var/lib/heddle/before")
	if err := rolledBack.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	forgotten := env.Attach(rolledBack, "forgotten", "net")
	if err := rolledBack.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Sh(rolledBack, "cd /var/lib/heddle && cp before node.db.copy && mv before node.db")
	if err := env.SetMTU(rolledBack, 1400); err != nil { // the change is published with a sequence number that peers have already seen
		t.Fatal(err)
	}

	for _, h := range []*lab.Host{offline, rolledBack} {
		if err := h.StartDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	env.Heddle(late, "join", env.Host(1).Addr().String(), "--token", env.Heddle(env.Host(1), "token", "create", "worker", "-q"))
	keep[late] = env.Attach(late, "keep-late", "net")
	again := env.Attach(rolledBack, "again", "net")
	env.WaitFor(20*time.Second, "all nodes have the same FDB entries", func(ctx context.Context) error {
		var errs []error
		for h := range keep {
			for _, e := range keep {
				errs = append(errs, env.CheckFDBEntry(ctx, h, e.MAC, true))
			}
			errs = append(errs, env.CheckFDBEntry(ctx, h, young.MAC, true), env.CheckFDBEntry(ctx, h, again.MAC, true),
				env.CheckFDBEntry(ctx, h, old.MAC, false), env.CheckFDBEntry(ctx, h, forgotten.MAC, false))
		}
		return errors.Join(errs...)
	})
	env.WaitFor(testenv.Timeout, "the other nodes learn the MTU of n4", func(ctx context.Context) error {
		out, err := a.Output(ctx, harness.InNetns("keep-n2", []string{"cat", "/sys/class/net/eth0/mtu"})...)
		if err == nil && strings.TrimSpace(out) != "1350" {
			err = fmt.Errorf("the MTU on n2 is %s, want 1350", strings.TrimSpace(out))
		}
		return err
	})
	for h, e := range keep {
		env.CheckReachable(late, "keep-late", e)
		env.CheckReachable(h, e.Name, young)
	}
}

func TestAttachWorksWithPacketLoss(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := env.Host(2), env.Host(3)
	env.Heddle(a, "network", "create", "net")
	env.Attach(a, "a", "net")
	env.Attach(b, "b", "net")
	if err := env.Loss(b, 30); err != nil {
		t.Fatal(err)
	}
	late := env.Attach(b, "late", "net")
	if err := env.Heal(); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "the workload attached under loss is reached", func(context.Context) error {
		return env.Ping(a, "a", late.IPv4.Addr())
	})
}

// heddle repairs manual changes to its kernel state.
//
//heddle:tier core
func TestKernelDriftIsRepaired(t *testing.T) {
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	env.Heddle(a, "network", "create", "one", "--ipv6")
	env.Heddle(a, "network", "create", "two", "--ipv6")
	defer checkMetrics(env, a, b)
	for _, net := range []string{"one", "two"} {
		onA := env.Attach(a, "a-"+net, net)
		env.Attach(b, "b-"+net, net)
		var n []cluster.Network
		env.HeddleJSON(b, &n, "network", "inspect", net)
		damage := map[string][]string{
			"one": {
				"bridge fdb del " + onA.MAC + " dev " + n[0].Device + " self",
				"bridge fdb del " + onA.MAC + " dev " + n[0].Device + " master",
				"ip neigh del " + onA.IPv4.Addr().String() + " dev " + n[0].Bridge,
			},
			"two": {"ip link del " + n[0].Device, "ip link del " + n[0].Bridge},
		}
		for _, args := range damage[net] {
			if err := b.Run(t.Context(), harness.InNetns(n[0].Namespace, strings.Fields(args))...); err != nil {
				t.Fatal(err)
			}
		}
		env.WaitFor(testenv.Timeout, "the kernel state is repaired in network "+net, func(ctx context.Context) error {
			out, err := b.Output(ctx, harness.InNetns(n[0].Namespace, []string{"sh", "-c", "bridge fdb show dev " + n[0].Device + "; ip neigh show nud permanent"})...)
			if err == nil && strings.Count(out, onA.MAC) != 4 {
				return fmt.Errorf("%s", out)
			}
			for _, to := range harness.EndpointAddrs(onA) {
				if err == nil {
					err = env.Ping(b, "b-"+net, to)
				}
			}
			return err
		})
	}
}

// VXLAN frames from a host outside the cluster are dropped and counted.
func TestUnknownVTEPFramesAreDroppedAndCounted(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	a, b, outsider := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(a, "network", "create", "net")
	victim := env.Attach(a, "victim", "net")
	env.Attach(b, "member", "net")
	var n []cluster.Network
	env.HeddleJSON(a, &n, "network", "inspect", "net")
	forged := probe.Args("forge", "-to", a.Addr().String()+":4789", "-vni", fmt.Sprint(n[0].VNI), "-dst-mac", victim.MAC,
		"-src", "10.64.0.77", "-dst", victim.IPv4.Addr().String(), "-n", "20")
	before := env.DroppedFrames(a)
	if got := countReceived(env, a, "victim", func() error { return outsider.Run(t.Context(), forged...) }); got != 0 {
		t.Errorf("%d frames from an unknown VTEP were delivered", got)
	}
	if got := env.DroppedFrames(a) - before; got != 20 {
		t.Errorf("%d of 20 frames were counted as dropped", got)
	}
	before = env.DroppedFrames(b)
	if err := b.Run(t.Context(), probe.Args("as", append([]string{"65534"}, forged...)...)...); err == nil || !strings.Contains(err.Error(), "not permitted") {
		t.Errorf("sending VXLAN as an unprivileged user: got %v, want EPERM", err)
	}
	if got := env.DroppedFrames(b) - before; got != 1 { // the probe exits at the first error
		t.Errorf("%d frames from an unprivileged user were counted as dropped, want 1", got)
	}
	// As a control, the same frames are delivered if a member sends them without its output rules.
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Sh(b, "nft flush chain inet heddle output")
	if got := countReceived(env, a, "victim", func() error { return b.Run(t.Context(), forged...) }); got != 20 {
		t.Errorf("%d of 20 frames from a member were delivered", got)
	}
}

// countReceived runs step, and returns the number of UDP packets that arrive at a workload's port
// 7777 until the port has been idle for half a second afterwards.
func countReceived(env harness.Env, h *lab.Host, workload string, step func() error) (got int) {
	env.T.Helper()
	var c net.PacketConn
	env.Must(lab.InNetNS(harness.NetnsPath(h, workload), func() (err error) {
		c, err = net.ListenPacket("udp4", ":7777")
		return err
	}))
	defer c.Close()
	env.Must(step())
	for buf := make([]byte, 64); ; got++ {
		env.Must(c.SetReadDeadline(time.Now().Add(500 * time.Millisecond)))
		_, _, err := c.ReadFrom(buf)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return got
		}
		env.Must(err)
	}
}

// checkMetrics checks the metrics and debug endpoints of a manager and a worker. Each must have a
// workload in the networks "one" and "two", and the worker must have repaired kernel drift in one
// of them.
func checkMetrics(env harness.Env, manager, worker *lab.Host) {
	env.T.Helper()
	before := env.Metrics(worker)
	const packets, size = 5, 1000
	to := env.Endpoint(manager, "a-one").IPv4.Addr()
	for range packets {
		if err := env.PingUnfragmented(worker, "b-one", size, []netip.Addr{to}); err != nil {
			env.T.Fatal(err)
		}
	}
	now := env.Metrics(worker)
	for _, side := range []string{`receive_bytes_total{network="one",side="workloads"}`, `transmit_bytes_total{network="one",side="nodes"}`} {
		delta := now["heddle_network_"+side] - before["heddle_network_"+side]
		if delta < packets*size || delta > packets*size+2000 { // allow for headers and ARP
			env.T.Errorf("%s increased by %v after %d packets of %d bytes", side, delta, packets, size)
		}
	}
	onManager := env.Metrics(manager)
	for series, want := range map[string]float64{
		`heddle_endpoints{network="one",state="ready"}`: 1,
		`heddle_peers{state="alive"}`:                   1,
		`heddle_manager_connected`:                      1,
		`heddle_unapplied_owners`:                       0,
	} {
		if now[series] != want || onManager[series] != want {
			env.T.Errorf("%s is %v on the worker and %v on the manager, want %v", series, now[series], onManager[series], want)
		}
	}
	for series, least := range map[string]float64{
		`heddle_repairs_total{kind="fdb"}`: 2, `heddle_repairs_total{kind="neighbor"}`: 1,
		`heddle_repairs_total{kind="link"}`: 2, `heddle_convergence_duration_seconds_count`: 2,
		`heddle_reconcile_duration_seconds_count`: 3,
	} {
		if now[series] < least {
			env.T.Errorf("%s is %v, want %v or more", series, now[series], least)
		}
	}
	if onManager["heddle_raft_leader"] != 1 || onManager["heddle_nodes"] != 2 || onManager["heddle_networks"] != 2 ||
		onManager["heddle_raft_commit_duration_seconds_count"] < 4 || onManager[`heddle_network_free_addresses{network="one"}`] < 100 {
		env.T.Errorf("unexpected manager metrics: %v", onManager)
	}
	if rounds := env.GetFromSocket(worker, "/debug/rounds"); !regexp.MustCompile(`(?m)^BEGAN .*\n20\S+Z +[0-9.]+m?s +`).MatchString(rounds) {
		env.T.Errorf("unexpected list of slowest reconcile passes:\n%s", rounds)
	}
	if err := worker.Daemon().Signal(unix.SIGUSR1); err != nil {
		env.T.Fatal(err)
	}
	dump := worker.Path("/run/heddle/goroutines.txt")
	defer os.Remove(dump) // the daemon does not remove it
	env.WaitFor(testenv.Timeout, "the goroutine dump is written", func(context.Context) error {
		text, err := os.ReadFile(dump)
		if err == nil && !strings.Contains(string(text), "reconcile.(*Loop).Run") {
			err = fmt.Errorf("the dump starts with %.200q", text)
		}
		return err
	})
	if all := env.GetFromSocket(worker, "/debug/pprof/goroutine?debug=1"); !strings.Contains(all, "reconcile") {
		env.T.Errorf("unexpected goroutine profile: %s", fmt.Sprintf("%.300s", all))
	}
}
