package cluster

import (
	"bytes"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Removing a node rotates the gossip key. Nobody encrypts with the new key while a member lacks it,
// and a new leader continues the rotation.
func TestNodeRemovalRotatesGossipKey(t *testing.T) {
	hosts := three(t)
	l := leader(t, hosts)
	var tok overlay.TokenReply
	if err := l.do("POST", "/v1/tokens", overlay.TokenRequest{Role: overlay.Worker},
		&tok); err != nil {
		t.Fatal(err)
	}
	slow, gone := join(t, l, "slow", tok.Token), join(t, l, "gone", tok.Token)
	slow.holder.keepKeys(true)
	first := l.facts().GossipKeys[0]
	if err := l.do("DELETE", "/v1/nodes/gone?force=1", nil, nil); err != nil {
		t.Fatal(err)
	}
	eventually(t, "second key", func() bool { return len(slow.facts().GossipKeys) == 2 })
	eventually(t, "request to the slow node", func() bool {
		return slow.holder.keysAsked() > 1
	})
	if keys := slow.facts().GossipKeys; len(keys) != 2 || !bytes.Equal(keys[0], first) {
		t.Error("members encrypt with a key that one of them lacks")
	}
	l.quit()
	l.quit = nil
	hosts = slices.DeleteFunc(hosts, func(h *host) bool { return h == l })
	for _, h := range hosts {
		h.view.mu.Lock()
		h.view.down[l.id.Node] = true
		h.view.mu.Unlock()
	}
	leader(t, hosts)
	slow.holder.keepKeys(false)
	eventually(t, "only the new key", func() bool {
		keys := slow.facts().GossipKeys
		return len(keys) == 1 && !bytes.Equal(keys[0], first)
	})
	if keys := gone.facts().GossipKeys; len(keys) != 1 || !bytes.Equal(keys[0], first) {
		t.Error("the removed node got the new key")
	}
}

// Keys that are due are rotated once all members support it. A manual rotation before then names
// the outdated nodes.
func TestDueKeysAreRotated(t *testing.T) {
	a, tok := found(t)
	w := join(t, a, "w", tok.Token)
	a.view.says(w, before())
	old := a.facts()
	a.clock.Store(int64(91 * 24 * time.Hour))
	if err := a.do("PATCH", "/v1/cluster", overlay.ClusterUpdate{RotateCA: overlay.MinCycle}, nil); err != nil {
		t.Fatal(err)
	}
	ks := a.manager.keys
	if key := ks.due(ks.state.View()); key != "" {
		t.Errorf("the %s is due although a worker does not support rotation", key)
	}
	err := a.do("POST", "/v1/cluster/keys", overlay.KeyChange{CA: true}, nil)
	if overlay.KindOf(err) != overlay.Unsupported || !strings.Contains(err.Error(), "w (heddle") {
		t.Errorf("manual rotation returned %v", err)
	}
	a.view.says(w, hello)
	eventually(t, "new keys", func() bool {
		f := a.facts()
		return !bytes.Equal(f.CA, old.CA) && f.Ring[0].ID != old.Ring[0].ID &&
			!bytes.Equal(f.GossipKeys[0], old.GossipKeys[0])
	})
	eventually(t, "end", func() bool { return ks.state.View().KeyStep().Next == nil })
	if key := ks.due(ks.state.View()); key != "" {
		t.Errorf("the %s is due again at once", key)
	}
}

// Members that cannot confirm the keys, because they are too old or unreachable, delay a rotation
// only for a limited time.
func TestGossipKeyRotationTimesOutOnMembers(t *testing.T) {
	older := overlay.Hello{Version: "0.5.0", Reads: maps.Clone(overlay.Reads())}
	older.Reads["level"] = overlay.Range{Min: 1, Max: keyLevel - 1}
	for _, tc := range []struct {
		name  string
		says  overlay.Hello
		waits time.Duration
	}{
		{"a worker of an older build", older, keyTime},
		{"a worker that does not answer", hello, keyConfirmTimeout},
	} {
		t.Run(tc.name, func(t *testing.T) {
			a, tok := found(t)
			w := join(t, a, "w", tok.Token)
			join(t, a, "gone", tok.Token)
			w.holder.keepKeys(true)
			a.view.says(w, tc.says)
			if err := a.do("DELETE", "/v1/nodes/gone?force=1", nil, nil); err != nil {
				t.Fatal(err)
			}
			eventually(t, "second key", func() bool { return len(a.facts().GossipKeys) == 2 })
			v := a.manager.state.View()
			keys := keys{consensus: a.manager.consensus, holders: a.manager.holders}
			for _, step := range []struct {
				after time.Duration
				want  bool
			}{{0, false}, {tc.waits - time.Second, false}, {tc.waits + time.Second, true}} {
				a.clock.Store(int64(step.after))
				if got := keys.confirmed(ctx(t), v, v.KeyStep()); got != step.want {
					t.Errorf("after %v: confirmed = %v", step.after, got)
				}
			}
		})
	}
}
