package state

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

// Nodes receive keys at different times, others are removed mid-rotation, and another manager may
// take over. Every node can always decrypt every other, and in the end there is one key that no
// removed node has seen.
func TestGossipKeyRotationKeepsNodesConnected(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := threeNodes(t)
		type taken struct {
			keys [][]byte
			at   uint64
		}
		v := w.s.View()
		nodes := map[string]taken{}
		for _, n := range []string{"m1", "a", "b", "c"} {
			nodes[n] = taken{v.GossipKeys, v.Revision}
		}
		seen := map[string]bool{string(seed("gossip")): true} // by removed nodes
		draws := 0
		step := func() { // one step of the leader
			v := w.s.View()
			all := func(since uint64) bool {
				for _, n := range nodes {
					if n.at < since {
						return false
					}
				}
				return true
			}
			switch since := v.GossipStepRevision(); {
			case v.GossipKeyIsExposed():
				draws++
				w.do(RotateGossipKey{Key: seed(fmt.Sprint("key ", draws))})
			case since > 0 && all(since):
				w.do(RotateGossipKey{Since: since})
			case since > 0: // a stale step has no effect
				w.do(RotateGossipKey{Since: since - 1})
				if now := w.s.View(); now.GossipStepRevision() != since {
					t.Fatal("a stale step advanced the rotation")
				}
			}
		}
		take := func(n string) { v := w.s.View(); nodes[n] = taken{v.GossipKeys, v.Revision} }
		removed := 0
		for range rapid.IntRange(5, 60).Draw(t, "events") {
			switch rapid.IntRange(0, 5).Draw(t, "event") {
			case 0:
				if removed < 5 {
					name := fmt.Sprint("gone", removed)
					removed++
					w.do(join(name, "wt"), RemoveNode{Node: nid(name), Now: now})
					for _, k := range w.s.View().GossipKeys {
						seen[string(k)] = true
					}
				}
			case 1, 2:
				step()
			default:
				take(rapid.SampledFrom([]string{"m1", "a", "b", "c"}).Draw(t, "node"))
			}
			for from, a := range nodes {
				for to, b := range nodes {
					if !slices.ContainsFunc(b.keys, func(k []byte) bool { return bytes.Equal(k, a.keys[0]) }) {
						t.Fatalf("%s cannot decrypt %s", to, from)
					}
				}
			}
			if n := len(w.s.View().GossipKeys); n > 3 {
				t.Fatalf("there are %d keys", n)
			}
			restored := New()
			if err := restored.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil {
				t.Fatal(err)
			}
			if a, b := restored.View(), w.s.View(); a.GossipKeyIsExposed() != b.GossipKeyIsExposed() || a.GossipStepRevision() != b.GossipStepRevision() {
				t.Fatal("a restored state has a different rotation status")
			}
		}
		for range 5 {
			for n := range nodes {
				take(n)
			}
			step()
		}
		v = w.s.View()
		if len(v.GossipKeys) != 1 || v.GossipStepRevision() != 0 || (removed > 0 && seen[string(v.GossipKeys[0])]) {
			t.Fatalf("after %d removals there are %d keys", removed, len(v.GossipKeys))
		}
	})
}

func TestInvalidGossipKeyIsRejected(t *testing.T) {
	w := threeNodes(t)
	for name, k := range map[string][]byte{"short": seed("x")[:16], "already in use": seed("gossip")} {
		if _, err := w.try(RotateGossipKey{Key: k}); overlay.KindOf(err) != overlay.Invalid {
			t.Errorf("a key that is %s: %v", name, err)
		}
	}
}
