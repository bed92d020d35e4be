//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// sealed returns a cluster with an encrypted network, with workload a on the first worker and b on
// the second.
func sealed(t *testing.T, cfg cluster.Config) (w world, a, b *lab.Host, eb cluster.Endpoint) {
	w = start(t, cfg)
	a, b = w.Workers()[0], w.Workers()[1]
	w.ok(a, "network", "create", "sealed", "--encrypted", "--ipv6")
	ea := w.attach(a, "a", "sealed")
	eb = w.attach(b, "b", "sealed")
	w.reaches(a, "a", eb)
	w.reaches(b, "b", ea)
	return w, a, b, eb
}

// Workloads on an encrypted network reach each other over IPv4 and IPv6, and lose no packet while
// both nodes rotate their keys with the manager down.
func TestKeyRotationUnderTraffic(t *testing.T) {
	t.Parallel()
	w, a, b, eb := sealed(t, cluster.Config{Managers: 1, Workers: 2})
	keys := w.keys(a) + w.keys(b)
	done, done6 := w.stream(a, "a", eb.IPv4.Addr()), w.stream(a, "a", eb.IPv6.Addr())
	if err := w.Host(1).KillDaemon(); err != nil {
		t.Fatal(err)
	}
	rotated := make(chan error, 2)
	for _, h := range []*lab.Host{a, b} {
		go func() { rotated <- h.Run(t.Context(), "heddle", "key", "rotate") }()
	}
	if err := errors.Join(<-rotated, <-rotated); err != nil {
		t.Error(err)
	}
	done()
	done6()
	// The command returns once the node has its new key. Peers learn of it later.
	w.soon(testenv.Timeout, "no old key is in use", func(context.Context) error {
		for _, k := range strings.Fields(w.keys(a) + w.keys(b)) {
			if strings.Contains(keys, k) {
				return fmt.Errorf("key %s is still in use", k)
			}
		}
		return nil
	})
	w.reaches(a, "a", eb)
}

// keys returns the public keys of the peers of a host's WireGuard devices.
func (w world) keys(h *lab.Host) string {
	w.t.Helper()
	out, err := h.Output(w.t.Context(), in("heddle-wg", []string{"sh", "-c", "for d in heddle-wg0 heddle-wg1; do wg show $d peers; done"})...)
	if err != nil {
		w.t.Fatal(err)
	}
	return out
}

// A removed node is dropped from the other nodes' WireGuard peers.
func TestRemovedNodeLeavesWireGuardPeers(t *testing.T) {
	t.Parallel()
	w, a, b, _ := sealed(t, cluster.Config{Managers: 1, Workers: 3})
	c := w.Workers()[2]
	w.attach(c, "c", "sealed")
	if n := len(strings.Fields(w.keys(a))); n != 4 {
		t.Fatalf("%d peers, want 2 on each of 2 devices", n)
	}
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	w.ok(w.Host(1), "node", "rm", "--force", b.Name())
	for _, h := range []*lab.Host{a, c} {
		w.soon(testenv.Timeout, "the removed node is dropped from the peers of "+h.Name(), func(context.Context) error {
			if n := len(strings.Fields(w.keys(h))); n != 2 {
				return fmt.Errorf("%d peers", n)
			}
			return nil
		})
	}
}

// If encryption is unavailable, attach fails with the reason instead of falling back to plaintext.
// It succeeds once encryption is available.
func TestAttachFailsWithoutEncryption(t *testing.T) {
	t.Parallel()
	w, a, _, _ := sealed(t, cluster.Config{Managers: 1, Workers: 3})
	c := w.Workers()[2]
	w.ok(c, "network", "create", "plain")
	w.sh(c, "mount -t tmpfs none /dev/net")
	if err := c.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := c.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	if strings.Contains(w.ok(c, "node", "inspect", c.Name()), "kernel") {
		// Kernel WireGuard cannot be disabled here, and does not need /dev/net/tun.
		w.reaches(a, "a", w.attach(c, "c", "sealed"))
		return
	}
	w.attach(c, "p", "plain")
	w.refused(c, 1, []string{"WireGuard", "/dev/net/tun"}, "attach", "c", "--network", "sealed")
	if e := w.endpoint(c, "c"); e.Name != "" {
		t.Errorf("a failed attach left the endpoint %+v", e)
	}
	w.sh(c, "umount /dev/net")
	w.soon(20*time.Second, "encryption is available again", func(ctx context.Context) error {
		_, err := w.Do(ctx, c, "attach", "c", "--network", "sealed")
		return err
	})
	w.soon(20*time.Second, "the new workload is reachable", func(context.Context) error {
		return w.ping(a, "a", w.endpoint(c, "c").IPv4.Addr())
	})
}
