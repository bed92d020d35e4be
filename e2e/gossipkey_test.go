//go:build linux

package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Removing a node rotates the gossip key, and no member appears to fail during the rotation. A node
// that was down at the time cannot gossip until a manager gives it the new key.
func TestNodeRemovalRotatesGossipKey(t *testing.T) {
	t.Parallel() // mostly idle
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 3})
	m, survivor, removed, offline := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	for _, h := range []*lab.Host{m, survivor} {
		env.awaitPeerState(h, offline, "alive") // or the news of its join could pass for its return
	}
	if err := offline.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	env.awaitPeerState(m, survivor, "alive")
	env.awaitPeerState(survivor, m, "alive")
	env.heddle(m, "node", "rm", "--force", removed.Name())
	start := time.Now()
	env.waitFor(20*time.Second, "the gossip key is rotated", func(context.Context) error {
		for _, h := range []*lab.Host{m, survivor} {
			other := map[*lab.Host]*lab.Host{m: survivor, survivor: m}[h]
			if state := env.peerState(h, other); state != "alive" {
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
		env.awaitPeerState(h, offline, "dead") // it was alive until recently
	}

	env.sh(offline, `nft 'add table inet silent; add chain inet silent out { type filter hook output priority 0; }; add rule inet silent out tcp dport 5377 drop'`)
	if err := offline.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(3 * time.Second); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if state := env.peerState(survivor, offline); state == "alive" {
			t.Fatal("a node with only the old key can still gossip")
		}
	}
	env.sh(offline, "nft delete table inet silent")
	start = time.Now()
	env.awaitPeerState(survivor, offline, "alive")
	env.awaitPeerState(offline, survivor, "alive")
	t.Logf("the node rejoined gossip %v after it could reach a manager", time.Since(start).Round(time.Millisecond))
}

// peerState returns the gossip state of other, as seen by h.
func (env testEnv) peerState(h, other *lab.Host) string {
	env.t.Helper()
	var s cluster.Status
	env.heddleJSON(h, &s, "status", "--format", "json")
	for _, p := range s.Peers {
		if p.Name == other.Name() {
			return p.State
		}
	}
	return ""
}

// awaitPeerState waits until h sees other in the given gossip state.
func (env testEnv) awaitPeerState(h, other *lab.Host, state string) {
	env.t.Helper()
	env.waitFor(20*time.Second, h.Name()+" sees "+other.Name()+" as "+state, func(context.Context) error {
		if got := env.peerState(h, other); got != state {
			return fmt.Errorf("state is %q", got)
		}
		return nil
	})
}
