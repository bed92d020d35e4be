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

// startEncryptedCluster returns a cluster with an encrypted network, with workload a on the first
// worker and b on the second.
func startEncryptedCluster(t *testing.T, cfg cluster.Config) (env testEnv, a, b *lab.Host, eb cluster.Endpoint) {
	env = startCluster(t, cfg)
	a, b = env.Workers()[0], env.Workers()[1]
	env.heddle(a, "network", "create", "sealed", "--encrypted", "--ipv6")
	ea := env.attach(a, "a", "sealed")
	eb = env.attach(b, "b", "sealed")
	env.checkReachable(a, "a", eb)
	env.checkReachable(b, "b", ea)
	return env, a, b, eb
}

// Workloads on an encrypted network reach each other over IPv4 and IPv6, and lose no packet while
// both nodes rotate their keys with the manager down.
func TestKeyRotationUnderTraffic(t *testing.T) {
	t.Parallel()
	env, a, b, eb := startEncryptedCluster(t, cluster.Config{Managers: 1, Workers: 2})
	keys := env.wireGuardPeers(a) + env.wireGuardPeers(b)
	done, done6 := env.startPing(a, "a", eb.IPv4.Addr()), env.startPing(a, "a", eb.IPv6.Addr())
	if err := env.Host(1).KillDaemon(); err != nil {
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
	env.waitFor(testenv.Timeout, "no old key is in use", func(context.Context) error {
		for _, k := range strings.Fields(env.wireGuardPeers(a) + env.wireGuardPeers(b)) {
			if strings.Contains(keys, k) {
				return fmt.Errorf("key %s is still in use", k)
			}
		}
		return nil
	})
	env.checkReachable(a, "a", eb)
}

// wireGuardPeers returns the public keys of the peers of a host's WireGuard devices.
func (env testEnv) wireGuardPeers(h *lab.Host) string {
	env.t.Helper()
	out, err := h.Output(env.t.Context(), inNetns("heddle-wg", []string{"sh", "-c", "for d in heddle-wg0 heddle-wg1; do wg show $d peers; done"})...)
	if err != nil {
		env.t.Fatal(err)
	}
	return out
}

// A removed node is dropped from the other nodes' WireGuard peers.
func TestRemovedNodeLeavesWireGuardPeers(t *testing.T) {
	t.Parallel()
	env, a, b, _ := startEncryptedCluster(t, cluster.Config{Managers: 1, Workers: 3})
	c := env.Workers()[2]
	env.attach(c, "c", "sealed")
	if n := len(strings.Fields(env.wireGuardPeers(a))); n != 4 {
		t.Fatalf("%d peers, want 2 on each of 2 devices", n)
	}
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.heddle(env.Host(1), "node", "rm", "--force", b.Name())
	for _, h := range []*lab.Host{a, c} {
		env.waitFor(testenv.Timeout, "the removed node is dropped from the peers of "+h.Name(), func(context.Context) error {
			if n := len(strings.Fields(env.wireGuardPeers(h))); n != 2 {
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
	env, a, _, _ := startEncryptedCluster(t, cluster.Config{Managers: 1, Workers: 3})
	c := env.Workers()[2]
	env.heddle(c, "network", "create", "plain")
	env.sh(c, "mount -t tmpfs none /dev/net")
	if err := c.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := c.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	if strings.Contains(env.heddle(c, "node", "inspect", c.Name()), "kernel") {
		// Kernel WireGuard cannot be disabled here, and does not need /dev/net/tun.
		env.checkReachable(a, "a", env.attach(c, "c", "sealed"))
		return
	}
	env.attach(c, "p", "plain")
	env.heddleFails(c, 1, []string{"WireGuard", "/dev/net/tun"}, "attach", "c", "--network", "sealed")
	if e := env.endpoint(c, "c"); e.Name != "" {
		t.Errorf("a failed attach left the endpoint %+v", e)
	}
	env.sh(c, "umount /dev/net")
	env.waitFor(20*time.Second, "encryption is available again", func(ctx context.Context) error {
		_, err := env.Do(ctx, c, "attach", "c", "--network", "sealed")
		return err
	})
	env.waitFor(20*time.Second, "the new workload is reachable", func(context.Context) error {
		return env.ping(a, "a", env.endpoint(c, "c").IPv4.Addr())
	})
}
