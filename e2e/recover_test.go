//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Two of three managers are lost permanently, and the survivor has missed their last writes. It
// recovers those from the workers, and two workers are then promoted concurrently. When the lost
// managers return, they reject writes and explain how to rejoin.
func TestRecover(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 3, Workers: 3})
	a, b, offline := env.Host(4), env.Host(5), env.Host(6)
	env.heddle(a, "network", "create", "net", "--ipv6")
	env.attach(a, "a", "net")
	e := env.attach(b, "b", "net")
	leader, err := env.Leader(t.Context(), a)
	if err != nil {
		t.Fatal(err)
	}
	lost := slices.Clone(env.Managers())
	i := slices.IndexFunc(lost, func(h *lab.Host) bool { return h.Name() != leader.Name() })
	survivor := lost[i]
	lost = slices.Delete(lost, i, i+1)
	env.heddleFails(survivor, 1, []string{"quorum", "node rm"}, "recover", "--yes")
	env.heddleFails(a, 1, []string{"worker", "manager"}, "recover", "--yes")
	done := env.startPing(a, "a", e.IPv4.Addr())

	if err := env.Partition([]*lab.Host{survivor}, append(slices.Clone(lost), a, b, offline)); err != nil {
		t.Fatal(err)
	}
	env.heddle(a, "network", "create", "late", "--subnet", "10.62.0.0/24")
	last := env.attach(b, "last", "late")
	env.heddle(offline, "network", "create", "lonely")
	lonely := env.attach(offline, "lonely", "lonely")
	if err := errors.Join(offline.KillDaemon(), lost[0].KillDaemon(), lost[1].KillDaemon(), env.Heal(), survivor.KillDaemon()); err != nil {
		t.Fatal(err)
	}
	// With no daemon running, recover starts a temporary one. Declining the prompt changes nothing.
	if out, err := survivor.Output(t.Context(), "sh", "-c", "echo n | heddle recover"); err != nil || !strings.Contains(out, "networks 2") {
		t.Errorf("recover without a daemon printed %s, %v", out, err)
	}
	if err := survivor.StartDaemon(); err != nil {
		t.Fatal(err)
	}

	start := time.Now()
	if out, err := survivor.Output(t.Context(), "sh", "-c", "echo y | heddle recover"); err != nil {
		t.Fatal(err)
	} else if !strings.Contains(out, "epoch 2") || !strings.Contains(out, "networks 2") {
		t.Errorf("recover printed %s", out)
	}
	env.waitFor(testenv.Timeout, "a write through a worker", func(ctx context.Context) error {
		_, err := env.Do(ctx, a, "network", "create", "after")
		return err
	})
	recordMeasurement(t, formatElapsed(start, "a write"))
	for i := range 3 {
		if other := env.attach(a, fmt.Sprint("new", i), "late"); other.IPv4 == last.IPv4 {
			t.Errorf("%s was allocated twice", last.IPv4)
		} else {
			env.checkReachable(a, other.Name, last)
		}
	}

	var both sync.WaitGroup
	for _, n := range []string{a.Name(), b.Name()} {
		both.Go(func() {
			if _, err := env.Do(t.Context(), survivor, "node", "promote", n); err != nil {
				t.Error(err)
			}
		})
	}
	both.Wait()
	for _, h := range []string{survivor.Name(), a.Name(), b.Name()} {
		env.awaitRole(survivor, h, "manager")
	}

	// The node that was down during recovery returns with a lease that only it knows about.
	env.startDaemons(offline)
	env.waitFor(testenv.Timeout, "the returning node's lease is adopted", func(ctx context.Context) error {
		out, err := env.Do(ctx, a, "network", "inspect", "lonely", "--format", "{{range .Participants}}{{.Name}}{{end}}")
		if err == nil && out != offline.Name() {
			err = fmt.Errorf("the participants are %q", out)
		}
		return err
	})
	if other := env.attach(a, "other", "lonely"); other.IPv4 == lonely.IPv4 {
		t.Errorf("%s was allocated twice", lonely.IPv4)
	} else {
		env.checkReachable(a, other.Name, lonely)
	}

	// The two lost managers could form a quorum of their own.
	for _, h := range lost {
		if err := h.StartDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	for _, h := range lost {
		env.waitFor(testenv.Timeout, h.Name()+" explains how to rejoin", func(ctx context.Context) error {
			out, err := env.Do(ctx, h, "status")
			if err == nil && !strings.Contains(out, "heddle leave --force") {
				err = fmt.Errorf("status printed %s", out)
			}
			return err
		})
		if _, err := env.Do(t.Context(), h, "network", "create", "wrong"); err == nil {
			t.Errorf("%s still accepts writes", h.Name())
		}
	}
	token := env.heddle(survivor, "token", "create", "worker", "-q")
	back := lost[0]
	env.heddle(back, "leave", "--force")
	env.heddle(back, "join", survivor.Addr().String(), "--token", token)
	env.attach(back, "back", "net")
	env.checkReachable(back, "back", e)
	done()
}

// The only manager's disk is rolled back to an older image. The manager recovers newer state from
// the workers and allocates no address twice.
func TestSingleManagerDiskRollback(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.heddle(a, "network", "create", "net")
	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	env.sh(m, "cp -a /var/lib/heddle /run/image")
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.heddle(a, "network", "create", "late")
	first, second := env.attach(a, "a", "net"), env.attach(a, "b", "late")
	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	env.sh(m, "rm -r /var/lib/heddle/* && cp -a /run/image/. /var/lib/heddle && rm -r /run/image")
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	for _, e := range []cluster.Endpoint{first, second} {
		name := "x" + e.Name
		if other := env.attach(b, name, e.Network); other.IPv4 == e.IPv4 {
			t.Errorf("%s was allocated twice", e.IPv4)
		}
		env.checkReachable(b, name, e)
	}
	if log := m.DaemonLog(); !strings.Contains(log, "disk was rolled back") {
		t.Error("the manager did not log that its disk was rolled back")
	}

	// Roll back again while the workers are down, and write until the manager's log is longer than
	// what they have seen.
	env.stopDaemons(m)
	env.sh(m, "cp -a /var/lib/heddle /run/image")
	env.startDaemons(m)
	env.heddle(a, "network", "create", "later")
	third := env.attach(a, "c", "later")
	for i := range 9 { // more than its lease holds
		env.attach(a, fmt.Sprint("more", i), "net")
	}
	env.stopDaemons(a, b, m)
	env.sh(m, "rm -r /var/lib/heddle/* && cp -a /run/image/. /var/lib/heddle && rm -r /run/image")
	env.startDaemons(m)
	for i := range 6 {
		env.heddle(m, "network", "create", fmt.Sprint("beyond", i))
	}
	env.startDaemons(a, b)
	env.waitFor(testenv.Timeout, "state that only the workers had is recovered", func(ctx context.Context) error {
		_, err := env.Do(ctx, m, "network", "inspect", "later", "beyond5")
		return err
	})
	env.checkReachable(b, env.attach(b, "d", "later").Name, third)
	seen := map[netip.Addr]string{}
	for i := range 3 {
		env.attach(b, fmt.Sprint("other", i), "net")
	}
	for _, h := range []*lab.Host{a, b} {
		var s cluster.Status
		env.heddleJSON(h, &s, "status", "--format", "json")
		for _, e := range s.Endpoints {
			if e.Network != "net" {
				continue
			}
			if by, twice := seen[e.IPv4.Addr()]; twice {
				t.Errorf("%s and %s both have %s", by, e.Name, e.IPv4)
			}
			seen[e.IPv4.Addr()] = e.Name
		}
	}
}

func (env testEnv) stopDaemons(hosts ...*lab.Host) {
	env.t.Helper()
	for _, h := range hosts {
		if err := h.StopDaemon(); err != nil {
			env.t.Fatal(err)
		}
	}
}

func (env testEnv) startDaemons(hosts ...*lab.Host) {
	env.t.Helper()
	for _, h := range hosts {
		if err := h.StartDaemon(); err != nil {
			env.t.Fatal(err)
		}
	}
}
