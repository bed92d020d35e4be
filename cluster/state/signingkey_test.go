package state

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

// step applies the next rotation step if all nodes are ready, as the leader does. It reports
// whether a rotation is in progress.
func (w *harness) step(all func(since uint64) bool) bool {
	s := w.s.View().KeyStep()
	if s.Next != nil && all(s.Since) {
		w.do(s.Next)
	}
	return s.Next != nil
}

// Nodes receive the cluster state at different times during a signing key rotation, and one is
// offline throughout. Every node always accepts the others' leases and identities, and in the end
// the first key is rejected.
func TestStatementsStayValidDuringKeyRotation(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := threeNodes(t)
		w.do(join("gone", "wt"), RemoveNode{Node: nid("gone"), Now: now}, network4("a", "10.1.0.0/24"))
		names := []string{"m1", "w1", "w2"}
		first := map[string]overlay.Signed{}
		for _, n := range names {
			w.do(GrantLease{Network: netID("a"), Node: nid(n), Want: 1})
			first[n] = w.s.View().Leases(netID("a"))[nid(n)]
		}
		states := map[string]*overlay.ClusterState{}
		sync := func(n string) { states[n] = w.s.StateFor(nid(n)) }
		for _, n := range names {
			sync(n)
		}
		offline := states["w2"]
		delete(states, "w2")
		all := func(since uint64) bool {
			for _, f := range states {
				if f.Revision < since {
					return false
				}
			}
			return true
		}
		checkAccepted := func(from, to string, a, b overlay.Trust) {
			if _, err := b.CheckLease(a.CurrentLease(first[from], netID("a"), nid(from))); err != nil {
				t.Fatalf("the lease of %s is rejected by %s: %v", from, to, err)
			}
			id := a.Nodes[nid(from)].Identity
			if _, err := b.CheckIdentity(id); err != nil {
				t.Fatalf("%s rejects the identity of %s: %v", to, from, err)
			}
		}
		changes := rapid.IntRange(1, 2).Draw(t, "changes")
		for n := 0; n < changes; {
			switch rapid.IntRange(0, 3).Draw(t, "event") {
			case 0:
				sync(rapid.SampledFrom(names[:2]).Draw(t, "node"))
			case 1:
				w.do(GrantLease{Network: netID("a"), Node: nid("m1"), Want: 1})
			default:
				if !w.step(all) {
					w.do(RotateSigningKey{Seed: seed(fmt.Sprint("signing ", n)), Now: now})
					n++
				}
			}
			for from, a := range states {
				for to, b := range states {
					checkAccepted(from, to, a.Trust(), b.Trust())
				}
			}
		}
		for steps := 0; w.step(func(uint64) bool { return true }); steps++ {
			if steps > 10 {
				t.Fatal("the rotation does not finish")
			}
		}
		sync("w1")
		sync("w2")
		checkAccepted("w1", "w2", states["w1"].Trust(), states["w2"].Trust())
		checkAccepted("w2", "w1", states["w2"].Trust(), states["w1"].Trust())
		now := states["w1"].Trust()
		if _, err := now.CheckLease(first["w1"]); err == nil || len(now.Ring) != 1 {
			t.Fatalf("the first key is still valid in a ring of %d", len(now.Ring))
		}
		if _, err := now.CheckIdentity(offline.Nodes[nid("w2")].Identity); err == nil {
			t.Fatal("an identity signed by the first key is still valid")
		}
		for _, s := range states["w1"].Removals {
			if _, err := now.CheckRemoval(s); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// Statements are re-signed in batches until none is left.
func TestResignInBatches(t *testing.T) {
	w := threeNodes(t)
	for i := range 5 {
		w.do(network4(fmt.Sprint("n", i)), GrantLease{Network: netID(fmt.Sprint("n", i)), Node: nid("w1")})
	}
	w.do(RotateSigningKey{Seed: seed("next"), Now: now})
	w.do(w.s.View().KeyStep().Next)
	count := func() (n int) {
		v := w.s.View()
		for _, row := range v.Nodes {
			if row.Identity.Key == v.Ring[0].ID {
				n++
			}
		}
		for i := range 5 {
			if v.Leases(netID(fmt.Sprint("n", i)))[nid("w1")].Key == v.Ring[0].ID {
				n++
			}
		}
		return n
	}
	for _, want := range []int{3, 6, 8} { // of three nodes and five leases
		more := w.s.tables.resign(3)
		w.s.view = nil
		if n := count(); n != want || more != (want < 8) {
			t.Errorf("%d re-signed, more = %v; want %d", n, more, want)
		}
	}
}

// Stale, repeated and concurrent rotation steps have no effect, and invalid keys are rejected.
func TestKeyStepsAreIdempotent(t *testing.T) {
	w := threeNodes(t)
	for name, c := range map[string]Command{
		"a short seed":        RotateSigningKey{Seed: seed("x")[:31]},
		"the seed that signs": RotateSigningKey{Seed: seed("signing")},
		"a CA's other key":    RotateCA{CA: caCert(), Key: key32("x")},
		"no certificate":      RotateCA{CA: []byte("x"), Key: key32("ca")},
	} {
		if _, err := w.try(c); overlay.KindOf(err) != overlay.Invalid {
			t.Errorf("%s: %v", name, err)
		}
	}
	for name, begin := range map[string]Command{
		overlay.KeySigning: RotateSigningKey{Seed: seed("next"), Now: now},
		overlay.KeyCA:      RotateCA{CA: caCert(), Key: key32("ca"), Now: now},
	} {
		w.do(begin)
		for steps := 0; ; steps++ {
			v := w.s.View()
			s := v.KeyStep()
			if s.Next == nil {
				if steps == 0 || v.IsRotating(name) {
					t.Errorf("%s: done after %d steps", name, steps)
				}
				break
			}
			if s.Key != name || !v.IsRotating(name) {
				t.Fatalf("%s: the next step is of the %s", name, s.Key)
			}
			w.do(RotateSigningKey{Since: 1}, RotateCA{Since: 1}, begin)
			if now := w.s.View(); now.Revision != v.Revision {
				t.Fatalf("%s: a stale step changed the revision to %d", name, now.Revision)
			}
			w.do(s.Next)
		}
	}
	if m := w.s.View().Made; m.CA != now || m.Signing != now || m.Gossip == now {
		t.Errorf("key creation times = %+v", m)
	}
}
