//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

func TestLeaderFailover(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 3, Workers: 2})
	a, b := env.Host(4), env.Host(5)
	env.heddle(a, "network", "create", "net", "--ipv6")
	env.attach(a, "a", "net")
	e := env.attach(b, "b", "net")
	env.heddle(a, "service", "create", "shop", "--network", "net", "--selector", "tier=front", "--publish", "80")
	service := env.heddle(a, "service", "inspect", "shop")
	done := env.startPing(a, "a", e.IPv4.Addr())
	for round := range 2 {
		leader, err := env.Leader(t.Context(), a)
		if err != nil {
			t.Fatal(err)
		}
		if err := leader.KillDaemon(); err != nil {
			t.Fatal(err)
		}
		killed := time.Now()
		env.waitFor(testenv.Timeout, "the next write", func(ctx context.Context) error {
			_, err := env.Do(ctx, a, "network", "create", fmt.Sprintf("after-%d", round))
			return err
		})
		t.Logf("the next write was accepted %s after the leader was killed", time.Since(killed).Round(time.Millisecond))
		env.attach(b, fmt.Sprintf("c%d", round), "net") // from the lease
		if after := env.heddle(a, "service", "inspect", "shop"); after != service {
			t.Errorf("the service changed from %s\nto %s", service, after)
		}
		if err := leader.StartDaemon(); err != nil {
			t.Fatal(err)
		}
		env.awaitRole(a, leader.Name(), "manager")
		env.waitFor(testenv.Timeout, "the old leader catches up", func(ctx context.Context) error {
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
func TestAllManagersDown(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := env.Host(2), env.Host(3)
	env.heddle(a, "network", "create", "net", "--ipv6")
	env.attach(a, "a", "net")
	e := env.attach(b, "b", "net")
	done := env.startPing(a, "a", e.IPv6.Addr())
	if err := env.Host(1).KillDaemon(); err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		late := env.attach(b, fmt.Sprintf("late%d", i), "net")
		env.checkReachable(a, "a", late)
	}
	env.heddle(a, "status")
	env.heddle(b, "detach", "late0")
	env.heddleFails(a, 1, []string{"manager"}, "network", "create", "other")
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	again := env.attach(b, "after-restart", "net")
	env.checkReachable(a, "a", again)
	if err := errors.Join(b.KillDaemon(), a.KillDaemon(), a.StartDaemon()); err != nil { // a restarts, and no node can send it b's endpoints
		t.Fatal(err)
	}
	env.waitFor(testenv.Timeout, "a considers b dead", func(ctx context.Context) error {
		out, err := env.Do(ctx, a, "status")
		if err == nil && !regexp.MustCompile(b.Name()+" .* down").MatchString(out) {
			err = fmt.Errorf("got status %s", out)
		}
		return err
	})
	for start := time.Now(); time.Since(start) < 3*time.Second && !t.Failed(); { // three times a's retry interval
		env.checkReachable(a, "a", again)
	}
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	done()
	if err := env.Host(1).StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.waitFor(testenv.Timeout, "a write after the manager's return", func(ctx context.Context) error {
		_, err := env.Do(ctx, a, "network", "create", "other")
		return err
	})
}

// links returns the index and name of every link in a host's named namespaces.
func (env testEnv) links(h *lab.Host) string {
	env.t.Helper()
	out, err := h.Output(env.t.Context(), "sh", "-c", "for n in $(ls /run/netns); do echo $n; ip -n $n -o link | cut -d: -f1,2; done")
	if err != nil {
		env.t.Fatal(err)
	}
	return out
}

// If the daemon is killed during an attach, the attach either completes or leaves nothing behind.
func TestDaemonKilledDuringAttach(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := env.Host(2), env.Host(3)
	env.heddle(a, "network", "create", "net", "--ipv6")
	env.attach(a, "a", "net")
	env.attach(b, "warm", "net")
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
		env.waitFor(testenv.Timeout, name+" is attached or gone", func(ctx context.Context) error {
			e := env.endpoint(b, name)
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
			for _, addr := range endpointAddrs(e) {
				if err := env.ping(a, "a", addr); err != nil {
					return err
				}
			}
			if conf, err := os.ReadFile(b.Path("/etc/netns/" + name + "/resolv.conf")); len(conf) == 0 {
				return fmt.Errorf("the workload's resolv.conf is empty or missing (%v)", err)
			}
			completed++
			return nil
		})
		env.attach(b, name, "net") // attach is idempotent in either case
	}
	t.Logf("%d of 8 attaches completed", completed)
}

// A worker is partitioned, first briefly and then until it is considered dead. After the partition
// heals, both sides learn the changes that they missed.
func TestWorkerCatchesUpAfterPartition(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := env.Host(2), env.Host(3)
	env.heddle(a, "network", "create", "net", "--ipv6")
	for _, dead := range []bool{false, true} {
		gone, onB := env.attach(a, fmt.Sprint("gone", dead), "net"), env.attach(b, fmt.Sprint("b", dead), "net")
		if err := env.Partition([]*lab.Host{b}, []*lab.Host{env.Host(1), a}); err != nil {
			t.Fatal(err)
		}
		if dead {
			for _, side := range []struct {
				at   *lab.Host
				node string
			}{{a, "n3"}, {b, "n2"}} {
				env.awaitNodeDead(side.at, side.node)
			}
			env.checkResolves(a, gone.Name, onB.Name, onB) // a partition looks like a stopped daemon
		}
		newA, newB := env.attach(a, fmt.Sprint("new-a", dead), "net"), env.attach(b, fmt.Sprint("new-b", dead), "net")
		env.heddle(a, "detach", gone.Name)
		if err := env.Heal(); err != nil {
			t.Fatal(err)
		}
		healed := time.Now()
		env.waitFor(testenv.Timeout, "both sides converge", func(ctx context.Context) error {
			return errors.Join(env.checkFDBEntry(ctx, b, newA.MAC, true), env.checkFDBEntry(ctx, a, newB.MAC, true), env.checkFDBEntry(ctx, b, gone.MAC, false))
		})
		t.Logf("both sides converged %s after the partition healed", time.Since(healed).Round(time.Millisecond))
		env.awaitSuspended(a, "n3", false)
		env.awaitSuspended(b, "n2", false)
		env.heddle(a, "resolve", onB.Name, "--network", "net")
		for _, e := range []cluster.Endpoint{newB, onB} {
			env.checkReachable(a, newA.Name, e)
		}
		env.checkReachable(b, newB.Name, newA)
	}
}

// awaitNodeDead waits until a host considers a node dead and has suspended it.
func (env testEnv) awaitNodeDead(h *lab.Host, node string) {
	env.t.Helper()
	env.waitFor(30*time.Second, fmt.Sprintf("%s considers %s dead", h.Name(), node), func(ctx context.Context) error {
		out, err := env.Do(ctx, h, "status", "--format", "{{range .Peers}}{{.Name}} {{.State}},{{end}}")
		if err == nil && !strings.Contains(out, node+" dead") {
			err = errors.New(out)
		}
		return err
	})
	env.awaitSuspended(h, node, true)
}

// awaitSuspended waits until a host has suspended a node, or, if want is false, has resumed it.
func (env testEnv) awaitSuspended(h *lab.Host, node string, want bool) {
	env.t.Helper()
	env.waitFor(testenv.Timeout, fmt.Sprintf("%s suspends %s: %v", h.Name(), node, want), func(ctx context.Context) error {
		var s cluster.Status
		if err := env.JSON(ctx, h, &s, "status", "--format", "json"); err != nil {
			return err
		}
		for _, p := range s.Peers {
			if p.Name == node && (p.Suspended != "") == want {
				return nil
			}
		}
		return fmt.Errorf("%+v", s.Peers)
	})
}

// checkFDBEntry returns an error unless the presence of mac in the FDBs of a host's overlays
// matches want.
func (env testEnv) checkFDBEntry(ctx context.Context, h *lab.Host, mac string, want bool) error {
	out, err := h.Output(ctx, "sh", "-c", "for n in $(ls /run/netns | grep heddle-); do ip netns exec $n bridge fdb show; done")
	if err == nil && strings.Contains(out, mac) != want {
		err = fmt.Errorf("%s has an entry for %s: %v", h.Name(), mac, !want)
	}
	return err
}

// Three nodes converge with the rest: one that was down while endpoints changed, one that joins
// late with an empty disk, and one whose disk was restored from an old snapshot. The records that
// the last one published after the snapshot become invalid.
func TestNodesConverge(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 3, Spare: 1})
	a, offline, rolledBack, late := env.Host(2), env.Host(3), env.Host(4), env.Host(5)
	env.heddle(a, "network", "create", "net", "--ipv6")
	keep := map[*lab.Host]cluster.Endpoint{}
	for _, h := range []*lab.Host{a, offline, rolledBack} {
		keep[h] = env.attach(h, "keep-"+h.Name(), "net")
	}
	old := env.attach(a, "old", "net")
	if err := offline.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.heddle(a, "detach", "old")
	young := env.attach(a, "young", "net")

	if err := rolledBack.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.sh(rolledBack, "cp /var/lib/heddle/node.db /var/lib/heddle/before")
	if err := rolledBack.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	forgotten := env.attach(rolledBack, "forgotten", "net")
	if err := rolledBack.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.sh(rolledBack, "cd /var/lib/heddle && cp before node.db.copy && mv before node.db")
	if err := env.SetMTU(rolledBack, 1400); err != nil { // the change is published with a sequence number that peers have already seen
		t.Fatal(err)
	}

	for _, h := range []*lab.Host{offline, rolledBack} {
		if err := h.StartDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	env.heddle(late, "join", env.Host(1).Addr().String(), "--token", env.heddle(env.Host(1), "token", "create", "worker", "-q"))
	keep[late] = env.attach(late, "keep-late", "net")
	again := env.attach(rolledBack, "again", "net")
	env.waitFor(20*time.Second, "all nodes have the same FDB entries", func(ctx context.Context) error {
		var errs []error
		for h := range keep {
			for _, e := range keep {
				errs = append(errs, env.checkFDBEntry(ctx, h, e.MAC, true))
			}
			errs = append(errs, env.checkFDBEntry(ctx, h, young.MAC, true), env.checkFDBEntry(ctx, h, again.MAC, true),
				env.checkFDBEntry(ctx, h, old.MAC, false), env.checkFDBEntry(ctx, h, forgotten.MAC, false))
		}
		return errors.Join(errs...)
	})
	env.waitFor(testenv.Timeout, "the other nodes learn the MTU of n4", func(ctx context.Context) error {
		out, err := a.Output(ctx, inNetns("keep-n2", []string{"cat", "/sys/class/net/eth0/mtu"})...)
		if err == nil && strings.TrimSpace(out) != "1350" {
			err = fmt.Errorf("the MTU on n2 is %s, want 1350", strings.TrimSpace(out))
		}
		return err
	})
	for h, e := range keep {
		env.checkReachable(late, "keep-late", e)
		env.checkReachable(h, e.Name, young)
	}
}

func TestAttachWorksWithPacketLoss(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := env.Host(2), env.Host(3)
	env.heddle(a, "network", "create", "net")
	env.attach(a, "a", "net")
	env.attach(b, "b", "net")
	if err := env.Loss(b, 30); err != nil {
		t.Fatal(err)
	}
	late := env.attach(b, "late", "net")
	if err := env.Heal(); err != nil {
		t.Fatal(err)
	}
	env.waitFor(testenv.Timeout, "the workload attached under loss is reached", func(context.Context) error {
		return env.ping(a, "a", late.IPv4.Addr())
	})
}

// heddle repairs manual changes to its kernel state.
func TestKernelDriftIsRepaired(t *testing.T) {
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	env.heddle(a, "network", "create", "one", "--ipv6")
	env.heddle(a, "network", "create", "two", "--ipv6")
	defer env.checkMetrics(a, b)
	for _, net := range []string{"one", "two"} {
		onA := env.attach(a, "a-"+net, net)
		env.attach(b, "b-"+net, net)
		var n []cluster.Network
		env.heddleJSON(b, &n, "network", "inspect", net)
		damage := map[string][]string{
			"one": {
				"bridge fdb del " + onA.MAC + " dev " + n[0].Device + " self",
				"bridge fdb del " + onA.MAC + " dev " + n[0].Device + " master",
				"ip neigh del " + onA.IPv4.Addr().String() + " dev " + n[0].Bridge,
			},
			"two": {"ip link del " + n[0].Device, "ip link del " + n[0].Bridge},
		}
		for _, args := range damage[net] {
			if err := b.Run(t.Context(), inNetns(n[0].Namespace, strings.Fields(args))...); err != nil {
				t.Fatal(err)
			}
		}
		env.waitFor(testenv.Timeout, "the kernel state is repaired in network "+net, func(ctx context.Context) error {
			out, err := b.Output(ctx, inNetns(n[0].Namespace, []string{"sh", "-c", "bridge fdb show dev " + n[0].Device + "; ip neigh show nud permanent"})...)
			if err == nil && strings.Count(out, onA.MAC) != 4 {
				return fmt.Errorf("%s", out)
			}
			for _, to := range endpointAddrs(onA) {
				if err == nil {
					err = env.ping(b, "b-"+net, to)
				}
			}
			return err
		})
	}
}

// VXLAN frames from a host outside the cluster are dropped and counted.
func TestUnknownVTEPFramesAreDroppedAndCounted(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	a, b, outsider := env.Host(1), env.Host(2), env.Host(3)
	env.heddle(a, "network", "create", "net")
	victim := env.attach(a, "victim", "net")
	env.attach(b, "member", "net")
	var n []cluster.Network
	env.heddleJSON(a, &n, "network", "inspect", "net")
	forged := probe.Args("forge", "-to", a.Addr().String()+":4789", "-vni", fmt.Sprint(n[0].VNI), "-dst-mac", victim.MAC,
		"-src", "10.64.0.77", "-dst", victim.IPv4.Addr().String(), "-n", "20")
	before := env.droppedFrames(a)
	if got := env.countReceived(a, "victim", func() error { return outsider.Run(t.Context(), forged...) }); got != 0 {
		t.Errorf("%d frames from an unknown VTEP were delivered", got)
	}
	if got := env.droppedFrames(a) - before; got != 20 {
		t.Errorf("%d of 20 frames were counted as dropped", got)
	}
	before = env.droppedFrames(b)
	if err := b.Run(t.Context(), probe.Args("as", append([]string{"65534"}, forged...)...)...); err == nil || !strings.Contains(err.Error(), "not permitted") {
		t.Errorf("sending VXLAN as an unprivileged user: got %v, want EPERM", err)
	}
	if got := env.droppedFrames(b) - before; got != 1 { // the probe exits at the first error
		t.Errorf("%d frames from an unprivileged user were counted as dropped, want 1", got)
	}
	// As a control, the same frames are delivered if a member sends them without its output rules.
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.sh(b, "nft flush chain inet heddle output")
	if got := env.countReceived(a, "victim", func() error { return b.Run(t.Context(), forged...) }); got != 20 {
		t.Errorf("%d of 20 frames from a member were delivered", got)
	}
}

// droppedFrames returns the number of frames that a host has dropped because of their source.
func (env testEnv) droppedFrames(h *lab.Host) uint64 {
	env.t.Helper()
	var s cluster.Status
	env.heddleJSON(h, &s, "status", "--format", "json")
	var sum uint64
	for name, n := range s.Counters {
		if strings.Contains(strings.ToLower(name), "frame") {
			sum += n
		}
	}
	return sum
}

// countReceived runs step, and returns the number of UDP packets that arrive at a workload's port
// 7777 until the port has been idle for half a second afterwards.
func (env testEnv) countReceived(h *lab.Host, workload string, step func() error) (got int) {
	env.t.Helper()
	var c net.PacketConn
	env.must(lab.InNetNS(netnsPath(h, workload), func() (err error) {
		c, err = net.ListenPacket("udp4", ":7777")
		return err
	}))
	defer c.Close()
	env.must(step())
	for buf := make([]byte, 64); ; got++ {
		env.must(c.SetReadDeadline(time.Now().Add(500 * time.Millisecond)))
		_, _, err := c.ReadFrom(buf)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return got
		}
		env.must(err)
	}
}
