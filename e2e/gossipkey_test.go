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
	w := start(t, cluster.Config{Managers: 1, Workers: 3})
	m, stays, out, sleeps := w.Host(1), w.Host(2), w.Host(3), w.Host(4)
	if err := sleeps.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	w.peers(m, stays, "alive")
	w.peers(stays, m, "alive")
	w.ok(m, "node", "rm", "--force", out.Name())
	begin := time.Now()
	w.soon(20*time.Second, "the gossip key is rotated", func(context.Context) error {
		for _, h := range []*lab.Host{m, stays} {
			other := map[*lab.Host]*lab.Host{m: stays, stays: m}[h]
			if state := w.peer(h, other); state != "alive" {
				t.Errorf("during the rotation, %s reports %s as %s", h.Name(), other.Name(), state)
			}
		}
		if !strings.Contains(m.DaemonLog(), "rotated the cluster's gossip key") {
			return fmt.Errorf("the manager has not logged the rotation")
		}
		return nil
	})
	t.Logf("rotation took %v", time.Since(begin).Round(time.Millisecond))
	w.peers(stays, sleeps, "dead") // it was alive until recently

	w.sh(sleeps, `nft 'add table inet silent; add chain inet silent out { type filter hook output priority 0; }; add rule inet silent out tcp dport 5377 drop'`)
	if err := sleeps.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(3 * time.Second); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if state := w.peer(stays, sleeps); state == "alive" {
			t.Fatal("a node with only the old key can still gossip")
		}
	}
	w.sh(sleeps, "nft delete table inet silent")
	begin = time.Now()
	w.peers(stays, sleeps, "alive")
	w.peers(sleeps, stays, "alive")
	t.Logf("the node rejoined gossip %v after it could reach a manager", time.Since(begin).Round(time.Millisecond))
}

// peer returns the gossip state of other, as seen by h.
func (w world) peer(h, other *lab.Host) string {
	w.t.Helper()
	var s cluster.Status
	w.decode(h, &s, "status", "--format", "json")
	for _, p := range s.Peers {
		if p.Name == other.Name() {
			return p.State
		}
	}
	return ""
}

// peers waits until h sees other in the given gossip state.
func (w world) peers(h, other *lab.Host, state string) {
	w.t.Helper()
	w.soon(20*time.Second, h.Name()+" sees "+other.Name()+" as "+state, func(context.Context) error {
		if is := w.peer(h, other); is != state {
			return fmt.Errorf("state is %q", is)
		}
		return nil
	})
}
