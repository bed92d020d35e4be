package state

import (
	"bytes"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// A new host restores a backup under the name of a lost manager and merges the workers' state. No
// node number or address is assigned twice, even though the signing key was rotated after the
// backup.
func TestRestore(t *testing.T) {
	w := newHarness(t)
	w.do(initCmd(), CreateToken{token("t", overlay.Worker)}, join("w1", "t"), join("w2", "t"), network4("old", "10.1.0.0/24"),
		GrantLease{Network: netID("old"), Node: nid("w1")})
	since, backup := w.s.View().Revision, snapshot(t, w.s)
	lost := w.s.View().Managers()[0]
	w.do(RotateSigningKey{Seed: seed("next"), Now: now})
	for w.step(func(uint64) bool { return true }) {
	}
	w.do(join("late", "t"), GrantLease{Network: netID("old"), Node: nid("late")})

	restored := func(n NewNode, unreachable ...overlay.NodeID) (*State, overlay.Recovery, error) {
		t.Helper()
		s := New()
		if err := s.Restore(bytes.NewReader(backup)); err != nil {
			t.Fatal(err)
		}
		a := RecoveryInput{Self: n.ID, Now: 1000, Held: map[overlay.NodeID]overlay.Held{n.ID: {Revision: since}}}
		for _, id := range []overlay.NodeID{nid("w1"), nid("w2"), nid("late")} {
			if !slices.Contains(unreachable, id) {
				a.Held[id] = w.s.StateFor(id).HeldSince(since)
			}
		}
		if err := s.Admit(n, a); err != nil {
			return s, overlay.Recovery{}, err
		}
		r, err := s.Recover(a)
		return s, r, err
	}
	fresh := join("new", "t").Node
	fresh.Name = lost.Name
	s, r, err := restored(fresh)
	if err != nil {
		t.Fatal(err)
	}
	if r.Epoch != 2 || !slices.Equal(r.Removed, []string{lost.Name + "-old"}) || r.Learned != (overlay.Learned{Nodes: 1, Leases: 1}) || len(r.Silent)+len(r.Lost) > 0 {
		t.Errorf("Recover = %+v", r)
	}
	f := s.StateFor(fresh.ID)
	if _, err := f.Trust().CheckLease(f.Leases[netID("old")][nid("late")]); err != nil {
		t.Errorf("an adopted lease is invalid: %v", err)
	}
	numbers := map[uint32]string{}
	for _, n := range s.View().Nodes {
		if other, twice := numbers[n.Number]; twice {
			t.Errorf("%s and %s have number %d", n.Name, other, n.Number)
		}
		numbers[n.Number] = n.Name
	}
	if all := s.View().Managers(); len(all) != 1 || all[0].ID != fresh.ID || all[0].Name != lost.Name || overlay.EpochOf(all[0].Index) != 2 {
		t.Errorf("the managers are %+v", all)
	}
	if err := New().Restore(bytes.NewReader(snapshot(t, s))); err != nil {
		t.Error(err)
	}

	fresh.Name = "w1"
	if _, _, err := restored(fresh); overlay.KindOf(err) != overlay.Exists {
		t.Errorf("took the name of a reachable worker: %v", err)
	}
	if s, r, err = restored(fresh, nid("w1")); err != nil || !slices.Equal(r.Silent, []string{"w1-old"}) || s.View().Nodes[nid("w1")].Name != "w1-old" {
		t.Errorf("an unreachable worker was not renamed: %+v, %v", r, err)
	}

	back := NewNode{ID: lost.ID, Key: lost.Key, Name: "other", Control: netip.MustParseAddrPort("192.0.2.77:5377"), Gossip: netip.MustParseAddrPort("192.0.2.77:5378")}
	s, r, err = restored(back)
	if row := s.View().Nodes[lost.ID]; err != nil || len(r.Removed) > 0 || row.Name != lost.Name || row.Control != back.Control || row.Role != overlay.Manager {
		t.Errorf("a manager that still has its key comes back as %+v, %v", row, err)
	}
	if o := s.View().Overview(now); !reflect.DeepEqual(o, Overview{Networks: 1, Tokens: 1, Managers: []string{lost.Name}, Workers: []string{"late", "w1", "w2"}}) {
		t.Errorf("Overview = %+v", o)
	}
}
