//go:build linux

package security

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// startEncryptedCluster returns a cluster with an encrypted network, with workload a on the first
// worker and b on the second.
func startEncryptedCluster(t *testing.T, cfg cluster.Config) (env harness.Env, a, b *lab.Host, eb cluster.Endpoint) {
	env = harness.StartCluster(t, cfg)
	a, b = env.Workers()[0], env.Workers()[1]
	env.Heddle(a, "network", "create", "sealed", "--encrypted", "--ipv6")
	ea := env.Attach(a, "a", "sealed")
	eb = env.Attach(b, "b", "sealed")
	env.CheckReachable(a, "a", eb)
	env.CheckReachable(b, "b", ea)
	return env, a, b, eb
}

// Workloads on an encrypted network reach each other over IPv4 and IPv6, and lose no packet while
// both nodes rotate their keys with the manager down.
//
//heddle:tier core
func TestKeyRotationUnderTraffic(t *testing.T) {
	harness.Parallel(t)
	env, a, b, eb := startEncryptedCluster(t, cluster.Config{Managers: 1, Workers: 2})
	keys := env.WireGuardPeers(a) + env.WireGuardPeers(b)
	done, done6 := env.StartPing(a, "a", eb.IPv4.Addr()), env.StartPing(a, "a", eb.IPv6.Addr())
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
	env.WaitFor(testenv.Timeout, "no old key is in use", func(context.Context) error {
		for _, k := range strings.Fields(env.WireGuardPeers(a) + env.WireGuardPeers(b)) {
			if strings.Contains(keys, k) {
				return fmt.Errorf("key %s is still in use", k)
			}
		}
		return nil
	})
	env.CheckReachable(a, "a", eb)
}

// A removed node is dropped from the other nodes' WireGuard peers.
func TestRemovedNodeLeavesWireGuardPeers(t *testing.T) {
	harness.Parallel(t)
	env, a, b, _ := startEncryptedCluster(t, cluster.Config{Managers: 1, Workers: 3})
	c := env.Workers()[2]
	env.Attach(c, "c", "sealed")
	if n := len(strings.Fields(env.WireGuardPeers(a))); n != 4 {
		t.Fatalf("%d peers, want 2 on each of 2 devices", n)
	}
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Heddle(env.Host(1), "node", "rm", "--force", b.Name())
	for _, h := range []*lab.Host{a, c} {
		env.WaitFor(testenv.Timeout, "the removed node is dropped from the peers of "+h.Name(), func(context.Context) error {
			if n := len(strings.Fields(env.WireGuardPeers(h))); n != 2 {
				return fmt.Errorf("%d peers", n)
			}
			return nil
		})
	}
}

// If encryption is unavailable, attach fails with the reason instead of falling back to plaintext.
// It succeeds once encryption is available.
func TestAttachFailsWithoutEncryption(t *testing.T) {
	harness.Parallel(t)
	env, a, _, _ := startEncryptedCluster(t, cluster.Config{Managers: 1, Workers: 3})
	c := env.Workers()[2]
	env.Heddle(c, "network", "create", "plain")
	env.Sh(c, "mount -t tmpfs none /dev/net")
	if err := c.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := c.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	if strings.Contains(env.Heddle(c, "node", "inspect", c.Name()), "kernel") {
		// Kernel WireGuard cannot be disabled here, and does not need /dev/net/tun.
		env.CheckReachable(a, "a", env.Attach(c, "c", "sealed"))
		return
	}
	env.Attach(c, "p", "plain")
	env.HeddleFails(c, 1, []string{"WireGuard", "/dev/net/tun"}, "attach", "c", "--network", "sealed")
	if e := env.Endpoint(c, "c"); e.Name != "" {
		t.Errorf("a failed attach left the endpoint %+v", e)
	}
	env.Sh(c, "umount /dev/net")
	env.WaitFor(20*time.Second, "encryption is available again", func(ctx context.Context) error {
		_, err := env.Do(ctx, c, "attach", "c", "--network", "sealed")
		return err
	})
	env.WaitFor(20*time.Second, "the new workload is reachable", func(context.Context) error {
		return env.Ping(a, "a", env.Endpoint(c, "c").IPv4.Addr())
	})
}
