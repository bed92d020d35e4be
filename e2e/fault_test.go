//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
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

func TestTheLeaderIsKilled(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 3, Workers: 2})
	a, b := w.Host(4), w.Host(5)
	w.ok(a, "network", "create", "net", "--ipv6")
	w.attach(a, "a", "net")
	e := w.attach(b, "b", "net")
	w.ok(a, "service", "create", "shop", "--network", "net", "--selector", "tier=front", "--publish", "80")
	service := w.ok(a, "service", "inspect", "shop")
	done := w.stream(a, "a", e.IPv4.Addr())
	for round := range 2 {
		leader, err := w.Leader(t.Context(), a)
		if err != nil {
			t.Fatal(err)
		}
		if err := leader.KillDaemon(); err != nil {
			t.Fatal(err)
		}
		killed := time.Now()
		w.soon(testenv.Timeout, "the next write", func(ctx context.Context) error {
			_, err := w.Do(ctx, a, "network", "create", fmt.Sprintf("after-%d", round))
			return err
		})
		t.Logf("the next write was accepted %s after the leader was killed", time.Since(killed).Round(time.Millisecond))
		w.attach(b, fmt.Sprintf("c%d", round), "net") // from the lease
		if after := w.ok(a, "service", "inspect", "shop"); after != service {
			t.Errorf("the service changed from %s\nto %s", service, after)
		}
		if err := leader.StartDaemon(); err != nil {
			t.Fatal(err)
		}
		w.role(a, leader.Name(), "manager")
		w.soon(testenv.Timeout, "the old leader catches up", func(ctx context.Context) error {
			out, err := w.Do(ctx, leader, "network", "ls", "--format", "{{.Name}}")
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
func TestAllManagersAreGone(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := w.Host(2), w.Host(3)
	w.ok(a, "network", "create", "net", "--ipv6")
	w.attach(a, "a", "net")
	e := w.attach(b, "b", "net")
	done := w.stream(a, "a", e.IPv6.Addr())
	if err := w.Host(1).KillDaemon(); err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		late := w.attach(b, fmt.Sprintf("late%d", i), "net")
		w.reaches(a, "a", late)
	}
	w.ok(a, "status")
	w.ok(b, "detach", "late0")
	w.refused(a, 1, []string{"manager"}, "network", "create", "other")
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	again := w.attach(b, "after-restart", "net")
	w.reaches(a, "a", again)
	if err := errors.Join(b.KillDaemon(), a.KillDaemon(), a.StartDaemon()); err != nil { // a restarts, and no node can send it b's endpoints
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "a considers b dead", func(ctx context.Context) error {
		out, err := w.Do(ctx, a, "status")
		if err == nil && !regexp.MustCompile(b.Name()+" .* dead").MatchString(out) {
			err = fmt.Errorf("got status %s", out)
		}
		return err
	})
	for begin := time.Now(); time.Since(begin) < 3*time.Second && !t.Failed(); { // three times a's retry interval
		w.reaches(a, "a", again)
	}
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	done()
	if err := w.Host(1).StartDaemon(); err != nil {
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "a write after the manager's return", func(ctx context.Context) error {
		_, err := w.Do(ctx, a, "network", "create", "other")
		return err
	})
}

// links returns the index and name of every link in a host's named namespaces.
func (w world) links(h *lab.Host) string {
	w.t.Helper()
	out, err := h.Output(w.t.Context(), "sh", "-c", "for n in $(ls /run/netns); do echo $n; ip -n $n -o link | cut -d: -f1,2; done")
	if err != nil {
		w.t.Fatal(err)
	}
	return out
}

// If the daemon is killed during an attach, the attach either completes or leaves nothing behind.
func TestTheDaemonIsKilledInTheMiddleOfAnAttach(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := w.Host(2), w.Host(3)
	w.ok(a, "network", "create", "net", "--ipv6")
	w.attach(a, "a", "net")
	w.attach(b, "warm", "net")
	whole := 0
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
		w.soon(testenv.Timeout, name+" is attached or gone", func(ctx context.Context) error {
			e := w.endpoint(b, name)
			if e.Name == "" {
				if _, err := os.Stat(b.Path("/run/netns/" + name)); err == nil {
					return fmt.Errorf("the endpoint is gone, its namespace is not")
				}
				return nil
			}
			if e.State != "ready" {
				return fmt.Errorf("the endpoint is %s", e.State)
			}
			for _, addr := range addrs(e) {
				if err := w.ping(a, "a", addr); err != nil {
					return err
				}
			}
			whole++
			return nil
		})
		w.attach(b, name, "net") // attach is idempotent in either case
	}
	t.Logf("%d of 8 attaches completed", whole)
}

// A worker is partitioned, first briefly and then until it is considered dead. After the partition
// heals, both sides learn the changes that they missed.
func TestWorkerCatchesUpAfterPartition(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := w.Host(2), w.Host(3)
	w.ok(a, "network", "create", "net", "--ipv6")
	for _, dead := range []bool{false, true} {
		gone, onB := w.attach(a, fmt.Sprint("gone", dead), "net"), w.attach(b, fmt.Sprint("b", dead), "net")
		if err := w.Partition([]*lab.Host{b}, []*lab.Host{w.Host(1), a}); err != nil {
			t.Fatal(err)
		}
		if dead {
			for _, side := range []struct {
				at   *lab.Host
				node string
			}{{a, "n3"}, {b, "n2"}} {
				w.mourns(side.at, side.node)
			}
			w.refused(a, 1, []string{onB.Name, "no workload of that name is active"}, "resolve", onB.Name, "--network", "net")
		}
		newA, newB := w.attach(a, fmt.Sprint("new-a", dead), "net"), w.attach(b, fmt.Sprint("new-b", dead), "net")
		w.ok(a, "detach", gone.Name)
		if err := w.Heal(); err != nil {
			t.Fatal(err)
		}
		healed := time.Now()
		w.soon(testenv.Timeout, "both sides converge", func(ctx context.Context) error {
			return errors.Join(w.holds(ctx, b, newA.MAC, true), w.holds(ctx, a, newB.MAC, true), w.holds(ctx, b, gone.MAC, false))
		})
		t.Logf("both sides converged %s after the partition healed", time.Since(healed).Round(time.Millisecond))
		w.awaitSuspended(a, "n3", false)
		w.awaitSuspended(b, "n2", false)
		w.ok(a, "resolve", onB.Name, "--network", "net")
		for _, e := range []cluster.Endpoint{newB, onB} {
			w.reaches(a, newA.Name, e)
		}
		w.reaches(b, newB.Name, newA)
	}
}

// mourns waits until a host considers a node dead and has suspended it.
func (w world) mourns(h *lab.Host, node string) {
	w.t.Helper()
	w.soon(30*time.Second, fmt.Sprintf("%s considers %s dead", h.Name(), node), func(ctx context.Context) error {
		out, err := w.Do(ctx, h, "status", "--format", "{{range .Peers}}{{.Name}} {{.State}},{{end}}")
		if err == nil && !strings.Contains(out, node+" dead") {
			err = errors.New(out)
		}
		return err
	})
	w.awaitSuspended(h, node, true)
}

// awaitSuspended waits until a host has suspended a node, or, if want is false, has resumed it.
func (w world) awaitSuspended(h *lab.Host, node string, want bool) {
	w.t.Helper()
	w.soon(testenv.Timeout, fmt.Sprintf("%s suspends %s: %v", h.Name(), node, want), func(ctx context.Context) error {
		var s cluster.Status
		if err := w.JSON(ctx, h, &s, "status", "--format", "json"); err != nil {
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

// holds returns an error unless the presence of mac in the FDBs of a host's overlays matches want.
func (w world) holds(ctx context.Context, h *lab.Host, mac string, want bool) error {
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
	w := start(t, cluster.Config{Managers: 1, Workers: 3, Spare: 1})
	a, off, back, late := w.Host(2), w.Host(3), w.Host(4), w.Host(5)
	w.ok(a, "network", "create", "net", "--ipv6")
	keep := map[*lab.Host]cluster.Endpoint{}
	for _, h := range []*lab.Host{a, off, back} {
		keep[h] = w.attach(h, "keep-"+h.Name(), "net")
	}
	old := w.attach(a, "old", "net")
	if err := off.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	w.ok(a, "detach", "old")
	young := w.attach(a, "young", "net")

	if err := back.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	w.sh(back, "cp /var/lib/heddle/node.db /var/lib/heddle/before")
	if err := back.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	forgotten := w.attach(back, "forgotten", "net")
	if err := back.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	w.sh(back, "cd /var/lib/heddle && cp before node.db.copy && mv before node.db")
	if err := w.SetMTU(back, 1400); err != nil { // the change is published with a sequence number that peers have already seen
		t.Fatal(err)
	}

	for _, h := range []*lab.Host{off, back} {
		if err := h.StartDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	w.ok(late, "join", w.Host(1).Addr().String(), "--token", w.ok(w.Host(1), "token", "create", "worker", "-q"))
	keep[late] = w.attach(late, "keep-late", "net")
	again := w.attach(back, "again", "net")
	w.soon(20*time.Second, "all nodes have the same FDB entries", func(ctx context.Context) error {
		var errs []error
		for h := range keep {
			for _, e := range keep {
				errs = append(errs, w.holds(ctx, h, e.MAC, true))
			}
			errs = append(errs, w.holds(ctx, h, young.MAC, true), w.holds(ctx, h, again.MAC, true),
				w.holds(ctx, h, old.MAC, false), w.holds(ctx, h, forgotten.MAC, false))
		}
		return errors.Join(errs...)
	})
	w.soon(testenv.Timeout, "all know the MTU of n4", func(ctx context.Context) error {
		out, err := a.Output(ctx, in("keep-n2", []string{"cat", "/sys/class/net/eth0/mtu"})...)
		if err == nil && strings.TrimSpace(out) != "1350" {
			err = fmt.Errorf("the MTU on n2 is %s, want 1350", strings.TrimSpace(out))
		}
		return err
	})
	for h, e := range keep {
		w.reaches(late, "keep-late", e)
		w.reaches(h, e.Name, young)
	}
}

func TestAttachWorksWithPacketLoss(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := w.Host(2), w.Host(3)
	w.ok(a, "network", "create", "net")
	w.attach(a, "a", "net")
	w.attach(b, "b", "net")
	if err := w.Loss(b, 30); err != nil {
		t.Fatal(err)
	}
	late := w.attach(b, "late", "net")
	if err := w.Heal(); err != nil {
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "the workload attached under loss is reached", func(context.Context) error {
		return w.ping(a, "a", late.IPv4.Addr())
	})
}

// heddle repairs manual changes to its kernel state.
func TestTheKernelIsRepaired(t *testing.T) {
	w := start(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := w.Host(1), w.Host(2)
	w.ok(a, "network", "create", "one", "--ipv6")
	w.ok(a, "network", "create", "two", "--ipv6")
	defer w.measures(a, b)
	for _, net := range []string{"one", "two"} {
		onA := w.attach(a, "a-"+net, net)
		w.attach(b, "b-"+net, net)
		var n []cluster.Network
		w.decode(b, &n, "network", "inspect", net)
		damage := map[string][]string{
			"one": {
				"bridge fdb del " + onA.MAC + " dev " + n[0].Device + " self",
				"bridge fdb del " + onA.MAC + " dev " + n[0].Device + " master",
				"ip neigh del " + onA.IPv4.Addr().String() + " dev " + n[0].Bridge,
			},
			"two": {"ip link del " + n[0].Device, "ip link del " + n[0].Bridge},
		}
		for _, args := range damage[net] {
			if err := b.Run(t.Context(), in(n[0].Namespace, strings.Fields(args))...); err != nil {
				t.Fatal(err)
			}
		}
		w.soon(testenv.Timeout, "repaired "+net, func(ctx context.Context) error {
			out, err := b.Output(ctx, in(n[0].Namespace, []string{"sh", "-c", "bridge fdb show dev " + n[0].Device + "; ip neigh show nud permanent"})...)
			if err == nil && strings.Count(out, onA.MAC) != 4 {
				return fmt.Errorf("%s", out)
			}
			for _, to := range addrs(onA) {
				if err == nil {
					err = w.ping(b, "b-"+net, to)
				}
			}
			return err
		})
	}
}

// VXLAN frames from a host outside the cluster are dropped and counted.
func TestUnknownVTEPFramesAreDroppedAndCounted(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	a, b, stranger := w.Host(1), w.Host(2), w.Host(3)
	w.ok(a, "network", "create", "net")
	victim := w.attach(a, "victim", "net")
	w.attach(b, "member", "net")
	var n []cluster.Network
	w.decode(a, &n, "network", "inspect", "net")
	forged := probe.Args("forge", "-to", a.Addr().String()+":4789", "-vni", fmt.Sprint(n[0].VNI), "-dst-mac", victim.MAC,
		"-src", "10.64.0.77", "-dst", victim.IPv4.Addr().String(), "-n", "20")
	before := w.dropped(a)
	if got := w.counted(a, "victim", func() error { return stranger.Run(t.Context(), forged...) }); got != 0 {
		t.Errorf("%d frames from an unknown VTEP were delivered", got)
	}
	if got := w.dropped(a) - before; got != 20 {
		t.Errorf("%d of 20 frames were counted as dropped", got)
	}
	before = w.dropped(b)
	if err := b.Run(t.Context(), probe.Args("as", append([]string{"65534"}, forged...)...)...); err == nil || !strings.Contains(err.Error(), "not permitted") {
		t.Errorf("sending VXLAN as an unprivileged user: got %v, want EPERM", err)
	}
	if got := w.dropped(b) - before; got != 1 { // the probe exits at the first error
		t.Errorf("%d frames from an unprivileged user were counted as dropped, want 1", got)
	}
	// As a control, the same frames are delivered if a member sends them without its output rules.
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	w.sh(b, "nft flush chain inet heddle output")
	if got := w.counted(a, "victim", func() error { return b.Run(t.Context(), forged...) }); got != 20 {
		t.Errorf("%d of 20 frames from a member were delivered", got)
	}
}

// dropped returns the number of frames that a host has dropped because of their source.
func (w world) dropped(h *lab.Host) uint64 {
	w.t.Helper()
	var s cluster.Status
	w.decode(h, &s, "status", "--format", "json")
	var sum uint64
	for name, n := range s.Counters {
		if strings.Contains(strings.ToLower(name), "frame") {
			sum += n
		}
	}
	return sum
}

// counted returns the number of UDP packets that arrive at a workload's port 7777 while step runs.
func (w world) counted(h *lab.Host, workload string, step func() error) (got int) {
	w.t.Helper()
	r, out, err := os.Pipe()
	if err != nil {
		w.t.Fatal(err)
	}
	defer r.Close()
	p, err := h.Start(lab.Command{Args: in(workload, probe.Args("count", "-for", "700ms")), Stdout: out, Stderr: out})
	out.Close()
	if err != nil {
		w.t.Fatal(err)
	}
	buf := make([]byte, 64)
	if n, _ := r.Read(buf); string(buf[:n]) != "listening\n" {
		w.t.Fatalf("the count probe printed %q", buf[:n])
	}
	if err := step(); err != nil {
		w.t.Fatal(err)
	}
	if err := p.Wait(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
	n, _ := r.Read(buf)
	if _, err := fmt.Sscan(string(buf[:n]), &got); err != nil {
		w.t.Fatal(err)
	}
	return got
}
