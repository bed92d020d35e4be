package state

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// A manager that lacks the latest entries recovers. It adopts what other nodes know, and no address
// is leased twice.
func TestRecover(t *testing.T) {
	w := newHarness(t)
	w.do(initCmd(), CreateToken{token("m", overlay.Manager)}, CreateToken{token("t", overlay.Worker)},
		join("n2", "m"), join("n3", "m"), join("w1", "t"), join("w2", "t"), network4("old", "10.1.0.0/24"),
		GrantLease{Network: netID("old"), Node: nid("w1")})
	since := w.s.View().Revision
	survivor := &harness{tb: t, s: New(), index: w.index}
	if err := survivor.s.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil {
		t.Fatal(err)
	}
	w.do(network4("new", "10.2.0.0/24"), join("w3", "t"),
		GrantLease{Network: netID("old"), Node: nid("w2")}, GrantLease{Network: netID("old"), Node: nid("w1"), Want: 4},
		GrantLease{Network: netID("new"), Node: nid("w2")}, GrantLease{Network: netID("new"), Node: nid("w3")})
	self := initCmd().Node.ID
	got, err := survivor.s.Recover(RecoveryInput{Self: self, Now: 1000, Held: map[overlay.NodeID]overlay.Held{
		self: survivor.s.StateFor(self).HeldSince(since), nid("w1"): w.s.StateFor(nid("w1")).HeldSince(since), nid("w2"): w.s.StateFor(nid("w2")).HeldSince(since),
		nid("n3"): survivor.s.StateFor(nid("n3")).HeldSince(since),
	}})
	if err != nil {
		t.Fatal(err)
	}
	if got.Epoch != 2 || !slices.Equal(got.Removed, []string{"n2"}) || !slices.Equal(got.Demoted, []string{"n3"}) ||
		!slices.Equal(got.Silent, []string{"w3"}) || got.Learned != (overlay.Learned{Nodes: 1, Networks: 1, Leases: 4}) || len(got.Lost) > 0 {
		t.Errorf("Recover = %+v", got)
	}
	v := survivor.s.View()
	if len(v.Managers()) != 1 || overlay.EpochOf(v.Revision) != 2 || v.Revision <= w.s.View().Revision {
		t.Errorf("there are %d managers at revision %d", len(v.Managers()), v.Revision)
	}
	for _, id := range []overlay.NetworkID{netID("old"), netID("new")} {
		for node, lease := range w.s.View().Leases(id) {
			if !bytes.Equal(v.Leases(id)[node].Body, lease.Body) {
				t.Errorf("%s has another lease in %s: %s", node, id, v.Leases(id)[node].Body)
			}
		}
	}
	survivor.index = v.Revision
	survivor.do(join("w4", "t"), GrantLease{Network: netID("old"), Node: nid("w4"), Want: 100}, GrantLease{Network: netID("new"), Node: nid("w4"), Want: 100})
	if err := New().Restore(bytes.NewReader(snapshot(t, survivor.s))); err != nil {
		t.Error(err)
	}
	checkNoDuplicateLeases(t, survivor.s)
}

// checkNoDuplicateLeases fails the test when two nodes have one address.
func checkNoDuplicateLeases(t *testing.T, s *State) {
	t.Helper()
	for _, n := range s.View().Networks() {
		seen := map[netip.Addr]overlay.NodeID{}
		for node, s := range s.View().Leases(n.ID) {
			var l overlay.Lease
			if err := s.Decode(overlay.DomainLease, &l); err != nil {
				t.Fatal(err)
			}
			for _, g := range l.Grants {
				for a := g.First; !g.Last.Less(a); a = a.Next() {
					if by, twice := seen[a]; twice {
						t.Fatalf("%s is leased to %s and %s", a, by, node)
					}
					seen[a] = node
				}
			}
		}
	}
}

// Objects removed after the survivor's last entry stay removed if any node saw the removal.
func TestRecoverKeepsRemovals(t *testing.T) {
	w := threeNodes(t)
	service := func(name, network string) Command {
		return CreateService{servID(name), netID(network), overlay.ServiceSpec{Name: name, Mode: overlay.ModeVIP}, now}
	}
	w.do(network4("gone"), network4("stays"), network4("foreign"), service("old", "stays"), service("other", "stays"), service("far", "foreign"),
		GrantLease{Network: netID("stays"), Node: nid("w1")})
	since, survivor := w.s.View().Revision, New()
	if err := survivor.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil {
		t.Fatal(err)
	}
	w.do(RemoveNetwork{netID("gone")}, RemoveService{servID("old")}, network4("short"))
	stale := w.s.StateFor(nid("w2")).HeldSince(since)
	w.do(RemoveNetwork{netID("short")}, network4("new"), service("since", "stays"))
	r, err := survivor.Recover(RecoveryInput{Self: nid("m1"), Held: map[overlay.NodeID]overlay.Held{nid("w1"): w.s.StateFor(nid("w1")).HeldSince(since), nid("w2"): stale}})
	if err != nil || !slices.Equal(r.Gone, []string{"service old", "network gone"}) {
		t.Errorf("Recover = %+v, %v", r, err)
	}
	var names []string
	for _, n := range survivor.View().Networks() {
		names = append(names, n.Name)
	}
	for _, s := range survivor.View().Services() {
		names = append(names, s.Name)
	}
	slices.Sort(names)
	if want := []string{"far", "foreign", "new", "other", "since", "stays"}; !slices.Equal(names, want) {
		t.Errorf("objects = %v, want %v", names, want)
	}
}

// A manager that was removed after its last entry cannot recover the cluster.
func TestRemovedManagerCannotRecover(t *testing.T) {
	w := newHarness(t)
	w.do(initCmd(), CreateToken{token("m", overlay.Manager)}, join("n2", "m"), join("n3", "m"))
	old := New()
	if err := old.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil {
		t.Fatal(err)
	}
	before, since := snapshot(t, old), old.View().Revision
	w.do(RemoveNode{Node: nid("n2"), Force: true, Now: 1})
	_, err := old.Recover(RecoveryInput{Self: nid("n2"), Held: map[overlay.NodeID]overlay.Held{
		nid("n2"): old.StateFor(nid("n2")).HeldSince(since), nid("n3"): w.s.StateFor(nid("n3")).HeldSince(since),
	}})
	if overlay.KindOf(err) != overlay.Denied || !bytes.Equal(snapshot(t, old), before) {
		t.Errorf("Recover on a removed manager: %v", err)
	}
}

// A node that was unreachable during a recovery returns. Its networks and addresses are adopted,
// and addresses that were reassigned in the meantime are reported.
func TestLearnMergesLateNode(t *testing.T) {
	w := threeNodes(t)
	w.do(network4("old", "10.1.0.0/24"), network4("gone"), GrantLease{Network: netID("old"), Node: nid("w1")})
	survivor := &harness{tb: t, s: New()}
	if err := survivor.s.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil {
		t.Fatal(err)
	}
	w.do(network4("late"), GrantLease{Network: netID("late"), Node: nid("w1")}, CreateService{servID("s"), netID("late"), overlay.ServiceSpec{
		Name: "s", Mode: overlay.ModeVIP, Publish: []overlay.Publish{{Port: 80, Target: 80, Proto: "tcp", Mode: overlay.PublishIngress}},
	}, now}, GrantLease{Network: netID("old"), Node: nid("w1"), Addrs: []netip.Addr{addr("10.1.0.100"), addr("10.1.0.101")}})
	held := w.s.StateFor(nid("w1")).HeldSince(0)
	if _, err := survivor.s.Recover(RecoveryInput{Self: nid("m1")}); err != nil {
		t.Fatal(err)
	}
	if end, known := survivor.s.EpochEnd(1); !known || end >= held.Revision {
		t.Errorf("the first epoch ended at %d, and the node is at %d", end, held.Revision)
	}
	survivor.index = survivor.s.View().Revision
	survivor.do(RemoveNetwork{netID("gone")}, GrantLease{Network: netID("old"), Node: nid("w2"), Addrs: []netip.Addr{addr("10.1.0.101")}})
	before := survivor.s.View().Revision
	learn := Learn{nid("w1"), held}
	report, hasChanges, err := survivor.s.TryLearn(learn)
	if err != nil || !hasChanges || len(report.Lost) != 1 || !strings.Contains(report.Lost[0], "addresses of node w1 in network old") {
		t.Errorf("TryLearn = %+v, %v, %v", report, hasChanges, err)
	}
	survivor.do(learn)
	checkNoDuplicateLeases(t, survivor.s)
	lease := survivor.leaseOf("old", "w1")
	for _, a := range []string{"10.1.0.2", "10.1.0.100"} {
		if _, has := lease.Granted(addr(a)); !has {
			t.Errorf("the node has lost %s", a)
		}
	}
	if _, gone := survivor.s.NetworkNamed("gone"); gone {
		t.Error("a network that was removed is back")
	}
	d, ok := survivor.s.Since(before, nid("m1"))
	if !ok || len(d.Networks) != 1 || d.Networks[0].Name != "late" || len(d.Leases) != 2 || len(d.Services) != 1 {
		t.Errorf("manager's delta = %+v", d)
	}
	if d, ok := survivor.s.Since(before, nid("w2")); !ok || len(d.Networks) != 1 || len(d.Services) != 1 {
		t.Errorf("worker's delta = %+v, want the ingress service", d)
	}
	if _, hasChanges, err := survivor.s.TryLearn(learn); hasChanges || err != nil {
		t.Errorf("a second TryLearn reports changes: %v", err)
	}
	again := New()
	if err := again.Restore(bytes.NewReader(snapshot(t, survivor.s))); err != nil {
		t.Fatal(err)
	}
}

// A manager whose disk was not rolled back is left unchanged. One that was adopts the other nodes'
// state.
func TestRecoverRolledBackManager(t *testing.T) {
	w := threeNodes(t)
	old, since := New(), w.s.View().Revision
	if err := old.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil {
		t.Fatal(err)
	}
	input := func() RecoveryInput {
		return RecoveryInput{Self: nid("m1"), RolledBack: true, Held: map[overlay.NodeID]overlay.Held{
			nid("w1"): w.s.StateFor(nid("w1")).HeldSince(since), nid("w2"): w.s.StateFor(nid("w2")).HeldSince(since),
		}}
	}
	before := snapshot(t, old)
	if _, err := old.Recover(input()); err != ErrCurrent || !bytes.Equal(snapshot(t, old), before) {
		t.Errorf("Recover with nothing new = %v, want ErrCurrent", err)
	}
	w.do(network4("late", "10.3.0.0/24"), GrantLease{Network: netID("late"), Node: nid("w1")})
	r, err := old.Recover(input())
	if err != nil || r.Epoch != 2 || r.Learned != (overlay.Learned{Networks: 1, Leases: 1}) || len(r.Silent) > 0 {
		t.Errorf("Recover = %+v, %v", r, err)
	}
}

// A rolled-back manager wrote new entries before the rollback was detected. Recovery keeps as much
// of both histories as it can.
func TestRecoverMergesDivergedHistories(t *testing.T) {
	w := threeNodes(t)
	w.do(network4("old", "10.1.0.0/24"), network4("gone"))
	rolledBack := &harness{tb: t, s: New(), index: w.index}
	if err := rolledBack.s.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil {
		t.Fatal(err)
	}
	w.do(network4("late"), network4("twice"), GrantLease{Network: netID("old"), Node: nid("w1"), Want: 9}, GrantLease{Network: netID("late"), Node: nid("w1")})
	rolledBack.do(network4("idle"), GrantLease{Network: netID("old"), Node: nid("m1"), Addrs: []netip.Addr{addr("10.1.0.2"), addr("10.1.0.200")}}, RemoveNetwork{netID("gone")})
	again := network4("twice")
	again.ID = netID("another")
	rolledBack.do(again)
	held := w.s.StateFor(nid("w1")).HeldSince(0)
	r, err := rolledBack.s.Recover(RecoveryInput{Self: nid("m1"), Forked: true, Held: map[overlay.NodeID]overlay.Held{nid("w1"): held}})
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	vnis := map[uint32]bool{}
	for _, n := range rolledBack.s.View().Networks() {
		names = append(names, n.Name)
		if vnis[n.VNI] {
			t.Errorf("network %s has the VNI of another", n.Name)
		}
		vnis[n.VNI] = true
	}
	want := []string{"idle", "late", "old", "twice", "twice-" + string(netID("twice"))[:6]}
	if !slices.Equal(names, want) {
		t.Errorf("networks = %v, want %v; lost: %v", names, want, r.Lost)
	}
	if n, _ := rolledBack.s.NetworkNamed("late"); n.VNI != held.Networks[n.ID].VNI {
		t.Error("a network in use got a new VNI")
	}
	checkNoDuplicateLeases(t, rolledBack.s)
	has := func(node string, network string, g overlay.GrantedRange) {
		t.Helper()
		var l overlay.Lease
		_ = rolledBack.s.View().Leases(netID(network))[nid(node)].Decode(overlay.DomainLease, &l)
		for a := g.First; !g.Last.Less(a); a = a.Next() {
			if _, ok := l.Granted(a); !ok {
				t.Fatalf("%s has lost %s", node, a)
			}
		}
	}
	for _, s := range held.Leases {
		var l overlay.Lease
		_ = s.Decode(overlay.DomainLease, &l)
		for _, g := range l.Grants {
			has("w1", map[overlay.NetworkID]string{netID("old"): "old", netID("late"): "late"}[l.Network], g)
		}
	}
	has("m1", "old", overlay.GrantedRange{First: addr("10.1.0.200"), Last: addr("10.1.0.200")})
	if report := strings.Join(r.Lost, "\n"); !strings.Contains(report, "addresses of node m1 in network old") {
		t.Errorf("the lost address is not reported: %s", report)
	}
}
