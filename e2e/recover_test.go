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
	w := start(t, cluster.Config{Managers: 3, Workers: 3})
	a, b, silent := w.Host(4), w.Host(5), w.Host(6)
	w.ok(a, "network", "create", "net", "--ipv6")
	w.attach(a, "a", "net")
	e := w.attach(b, "b", "net")
	leader, err := w.Leader(t.Context(), a)
	if err != nil {
		t.Fatal(err)
	}
	lost := slices.Clone(w.Managers())
	i := slices.IndexFunc(lost, func(h *lab.Host) bool { return h.Name() != leader.Name() })
	left := lost[i]
	lost = slices.Delete(lost, i, i+1)
	w.refused(left, 1, []string{"quorum", "node rm"}, "recover", "--yes")
	w.refused(a, 1, []string{"worker", "manager"}, "recover", "--yes")
	done := w.stream(a, "a", e.IPv4.Addr())

	if err := w.Partition([]*lab.Host{left}, append(slices.Clone(lost), a, b, silent)); err != nil {
		t.Fatal(err)
	}
	w.ok(a, "network", "create", "late", "--subnet", "10.62.0.0/24")
	last := w.attach(b, "last", "late")
	w.ok(silent, "network", "create", "lonely")
	lonely := w.attach(silent, "lonely", "lonely")
	if err := errors.Join(silent.KillDaemon(), lost[0].KillDaemon(), lost[1].KillDaemon(), w.Heal(), left.KillDaemon()); err != nil {
		t.Fatal(err)
	}
	// With no daemon running, recover starts a temporary one. Declining the prompt changes nothing.
	if out, err := left.Output(t.Context(), "sh", "-c", "echo n | heddle recover"); err != nil || !strings.Contains(out, "networks 2") {
		t.Errorf("recover without a daemon printed %s, %v", out, err)
	}
	if err := left.StartDaemon(); err != nil {
		t.Fatal(err)
	}

	begun := time.Now()
	if out, err := left.Output(t.Context(), "sh", "-c", "echo y | heddle recover"); err != nil {
		t.Fatal(err)
	} else if !strings.Contains(out, "epoch 2") || !strings.Contains(out, "networks 2") {
		t.Errorf("recover printed %s", out)
	}
	w.soon(testenv.Timeout, "a write through a worker", func(ctx context.Context) error {
		_, err := w.Do(ctx, a, "network", "create", "after")
		return err
	})
	measured(t, after(begun, "a write"))
	for i := range 3 {
		if other := w.attach(a, fmt.Sprint("new", i), "late"); other.IPv4 == last.IPv4 {
			t.Errorf("%s was allocated twice", last.IPv4)
		} else {
			w.reaches(a, other.Name, last)
		}
	}

	var both sync.WaitGroup
	for _, n := range []string{a.Name(), b.Name()} {
		both.Go(func() {
			if _, err := w.Do(t.Context(), left, "node", "promote", n); err != nil {
				t.Error(err)
			}
		})
	}
	both.Wait()
	for _, h := range []string{left.Name(), a.Name(), b.Name()} {
		w.role(left, h, "manager")
	}

	// The node that was down during recovery returns with a lease that only it knows about.
	w.startAll(silent)
	w.soon(testenv.Timeout, "the returning node's lease is adopted", func(ctx context.Context) error {
		out, err := w.Do(ctx, a, "network", "inspect", "lonely", "--format", "{{range .Participants}}{{.Name}}{{end}}")
		if err == nil && out != silent.Name() {
			err = fmt.Errorf("the participants are %q", out)
		}
		return err
	})
	if other := w.attach(a, "other", "lonely"); other.IPv4 == lonely.IPv4 {
		t.Errorf("%s was allocated twice", lonely.IPv4)
	} else {
		w.reaches(a, other.Name, lonely)
	}

	// The two lost managers could form a quorum of their own.
	for _, h := range lost {
		if err := h.StartDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	for _, h := range lost {
		w.soon(testenv.Timeout, h.Name()+" explains how to rejoin", func(ctx context.Context) error {
			out, err := w.Do(ctx, h, "status")
			if err == nil && !strings.Contains(out, "heddle leave --force") {
				err = fmt.Errorf("status printed %s", out)
			}
			return err
		})
		if _, err := w.Do(t.Context(), h, "network", "create", "wrong"); err == nil {
			t.Errorf("%s still accepts writes", h.Name())
		}
	}
	token := w.ok(left, "token", "create", "worker", "-q")
	back := lost[0]
	w.ok(back, "leave", "--force")
	w.ok(back, "join", left.Addr().String(), "--token", token)
	w.attach(back, "back", "net")
	w.reaches(back, "back", e)
	done()
}

// The only manager's disk is rolled back to an older image. The manager recovers newer state from
// the workers and allocates no address twice.
func TestSingleManagerDiskRollback(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 2})
	m, a, b := w.Host(1), w.Host(2), w.Host(3)
	w.ok(a, "network", "create", "net")
	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	w.sh(m, "cp -a /var/lib/heddle /run/image")
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	w.ok(a, "network", "create", "late")
	first, second := w.attach(a, "a", "net"), w.attach(a, "b", "late")
	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	w.sh(m, "rm -r /var/lib/heddle/* && cp -a /run/image/. /var/lib/heddle && rm -r /run/image")
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	for _, e := range []cluster.Endpoint{first, second} {
		name := "x" + e.Name
		if other := w.attach(b, name, e.Network); other.IPv4 == e.IPv4 {
			t.Errorf("%s was allocated twice", e.IPv4)
		}
		w.reaches(b, name, e)
	}
	if log := m.DaemonLog(); !strings.Contains(log, "disk was rolled back") {
		t.Error("the manager did not log that its disk was rolled back")
	}

	// Roll back again while the workers are down, and write until the manager's log is longer than
	// what they have seen.
	w.stopAll(m)
	w.sh(m, "cp -a /var/lib/heddle /run/image")
	w.startAll(m)
	w.ok(a, "network", "create", "later")
	third := w.attach(a, "c", "later")
	for i := range 9 { // more than its lease holds
		w.attach(a, fmt.Sprint("more", i), "net")
	}
	w.stopAll(a, b, m)
	w.sh(m, "rm -r /var/lib/heddle/* && cp -a /run/image/. /var/lib/heddle && rm -r /run/image")
	w.startAll(m)
	for i := range 6 {
		w.ok(m, "network", "create", fmt.Sprint("beyond", i))
	}
	w.startAll(a, b)
	w.soon(testenv.Timeout, "state that only the workers had is recovered", func(ctx context.Context) error {
		_, err := w.Do(ctx, m, "network", "inspect", "later", "beyond5")
		return err
	})
	w.reaches(b, w.attach(b, "d", "later").Name, third)
	seen := map[netip.Addr]string{}
	for i := range 3 {
		w.attach(b, fmt.Sprint("other", i), "net")
	}
	for _, h := range []*lab.Host{a, b} {
		var s cluster.Status
		w.decode(h, &s, "status", "--format", "json")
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

func (w world) stopAll(hosts ...*lab.Host) {
	w.t.Helper()
	for _, h := range hosts {
		if err := h.StopDaemon(); err != nil {
			w.t.Fatal(err)
		}
	}
}

func (w world) startAll(hosts ...*lab.Host) {
	w.t.Helper()
	for _, h := range hosts {
		if err := h.StartDaemon(); err != nil {
			w.t.Fatal(err)
		}
	}
}
