//go:build linux

package membership

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Removing a node rotates the gossip key, and no member appears to fail during the rotation. A node
// that was down at the time cannot gossip until a manager gives it the new key.
func TestNodeRemovalRotatesGossipKey(t *testing.T) {
	harness.Parallel(t) // mostly idle
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 3})
	m, survivor, removed, offline := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	for _, h := range []*lab.Host{m, survivor} {
		env.AwaitPeerState(h, offline, "alive") // or the news of its join could pass for its return
	}
	if err := offline.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	env.AwaitPeerState(m, survivor, "alive")
	env.AwaitPeerState(survivor, m, "alive")
	env.Heddle(m, "node", "rm", "--force", removed.Name())
	start := time.Now()
	env.WaitFor(20*time.Second, "the gossip key is rotated", func(context.Context) error {
		for _, h := range []*lab.Host{m, survivor} {
			other := map[*lab.Host]*lab.Host{m: survivor, survivor: m}[h]
			if state := env.PeerState(h, other); state != "alive" {
				t.Errorf("during the rotation, %s reports %s as %s", h.Name(), other.Name(), state)
			}
		}
		if !strings.Contains(m.DaemonLog(), "rotated the cluster's gossip key") {
			return fmt.Errorf("the manager has not logged the rotation")
		}
		return nil
	})
	t.Logf("rotation took %v", time.Since(start).Round(time.Millisecond))
	for _, h := range []*lab.Host{m, survivor} {
		env.AwaitPeerState(h, offline, "dead") // it was alive until recently
	}

	env.Sh(offline, `nft 'add table inet silent; add chain inet silent out { type filter hook output priority 0; }; add rule inet silent out tcp dport 5377 drop'`)
	if err := offline.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(3 * time.Second); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if state := env.PeerState(survivor, offline); state == "alive" {
			t.Fatal("a node with only the old key can still gossip")
		}
	}
	env.Sh(offline, "nft delete table inet silent")
	start = time.Now()
	env.AwaitPeerState(survivor, offline, "alive")
	env.AwaitPeerState(offline, survivor, "alive")
	t.Logf("the node rejoined gossip %v after it could reach a manager", time.Since(start).Round(time.Millisecond))
}
