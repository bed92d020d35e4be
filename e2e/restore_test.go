//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// All managers are lost permanently. A new host restores a backup and recovers later changes from
// the workers. Traffic continues throughout, and no address is allocated twice.
func TestRestore(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 3, Workers: 2, Spare: 2})
	m, a, b := w.Host(2), w.Host(4), w.Host(5)
	fresh, guest := w.Host(6), w.Host(7)
	w.ok(a, "network", "create", "net", "--ipv6")
	w.ok(a, "service", "create", "shop", "--network", "net")
	first, second := w.attach(a, "a", "net"), w.attach(b, "b", "net")
	token := w.ok(m, "token", "create", "worker", "-q")
	w.refused(a, 1, []string{"worker", "n1, n2, n3"}, "backup", "/run/x", "--plain")
	w.ok(m, "backup", "/run/cluster", "--plain")
	w.refused(m, 1, []string{"already in cluster"}, "restore", "/run/cluster", "--yes")
	text, err := os.ReadFile(m.Path("/run/cluster"))
	if err == nil {
		err = os.WriteFile(fresh.Path("/run/cluster"), text, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	w.ok(a, "network", "create", "late")
	w.ok(a, "service", "update", "shop", "--allow-from", "198.51.100.0/24", "--publish-add", "8081:80")
	w.ok(a, "network", "update", "net", "--label", "team=loom")
	w.ok(m, "node", "update", b.Name(), "--label-add", "zone=east")
	w.ok(m, "token", "create", "worker", "-q")
	third := w.attach(b, "late", "late")
	w.ok(guest, "join", m.Addr().String(), "--token", token)
	w.ok(guest, "leave")
	w.soon(20*time.Second, "a new gossip key", func(context.Context) error {
		if !slices.ContainsFunc(w.Managers(), func(h *lab.Host) bool { return strings.Contains(h.DaemonLog(), "rotated the cluster's gossip key") }) {
			return errors.New("no manager has logged the rotation")
		}
		return nil
	})
	w.refused(fresh, 1, []string{"while the cluster is running", "first stop the daemon on all managers"}, "restore", "/run/cluster", "--yes")

	done := w.stream(a, "a", second.IPv4.Addr())
	for _, h := range w.Managers() {
		if err := h.KillDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	begun := time.Now()
	says := w.ok(fresh, "restore", "/run/cluster", "--yes")
	if !strings.Contains(says, "epoch 2") || !strings.Contains(says, "n1, n2, n3: unreachable; removed") {
		t.Errorf("restore printed %s", says)
	}
	for _, want := range []string{"Updated from other nodes: node " + b.Name() + ", network net, service net/shop\n", "Reverted: the creation of join token"} {
		if !strings.Contains(says, want) {
			t.Errorf("the output lacks %q: %s", want, says)
		}
	}
	for _, c := range [][3]string{
		{"service", "shop", "198.51.100.0/24"}, {"service", "shop", "8081"}, {"network", "net", "loom"}, {"node", b.Name(), "east"},
	} {
		if out := w.ok(fresh, c[0], "inspect", c[1]); !strings.Contains(out, c[2]) {
			t.Errorf("%s %s has lost %s: %s", c[0], c[1], c[2], out)
		}
	}
	w.soon(testenv.Timeout, "a write through a worker", func(ctx context.Context) error {
		_, err := w.Do(ctx, a, "network", "create", "after")
		return err
	})
	measured(t, after(begun, "a write"))
	w.ok(guest, "join", fresh.Addr().String(), "--token", token)
	for _, h := range []*lab.Host{a, b} { // they first adopt the gossip key from the backup
		w.peers(guest, h, "alive")
		w.peers(h, guest, "alive")
	}
	for _, e := range []cluster.Endpoint{first, second, third} {
		name := "x" + e.Name
		if other := w.attach(guest, name, e.Network); other.IPv4 == e.IPv4 || other.IPv6 == e.IPv6 && e.IPv6.IsValid() {
			t.Errorf("%s was allocated twice", e.IPv4)
		}
		w.reaches(guest, name, e)
	}
	w.ok(a, "service", "inspect", "net/shop")
	w.ok(fresh, "node", "promote", a.Name())
	w.role(fresh, a.Name(), "manager")
	done()

	w.sh(m, "rm /run/cluster")
	w.sh(fresh, "rm /run/cluster")

	// The old managers could form a quorum of their own.
	for _, h := range w.Managers() {
		if err := h.StartDaemon(); err != nil {
			t.Fatal(err)
		}
	}
	for _, h := range w.Managers() {
		w.soon(testenv.Timeout, h.Name()+" explains how to rejoin", func(ctx context.Context) error {
			out, err := w.Do(ctx, h, "status")
			if err == nil && !strings.Contains(out, "heddle leave --force") {
				err = fmt.Errorf("status printed %s", out)
			}
			return err
		})
	}
}
