package state

import (
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// Read-only workers survive a recovery, whether they were set before the backup or after it, and do
// not keep the managers' later changes from being adopted.
func TestRecoverKeepsWorkersReadOnly(t *testing.T) {
	for _, inBackup := range []bool{false, true} {
		live, backup := clusterAndBackup(t)
		if live.do(UpdateParams{ReadOnlyWorkers: new(true)}); inBackup {
			backup.do(UpdateParams{ReadOnlyWorkers: new(true)})
		}
		live.do(network4("new"), service("cache"), RemoveService{servID("db")}, RemoveNetwork{ID: netID("red")},
			UpdateNetwork{ID: netID("blue"), Labels: map[string]string{"team": "a"}})
		wantReverted(t, recoverWith(t, backup, RecoveryInput{Held: heldBy(live, "w1", "w2")}))
		got, want := backup.s.View(), live.s.View()
		if !got.Params.ReadOnlyWorkers || !sameJSON(got.Networks(), want.Networks()) || !sameJSON(got.Services(), want.Services()) {
			t.Errorf("in backup: %v; recovered %+v with networks %s and services %s", inBackup, got.Params,
				asJSON(t, got.Networks()), asJSON(t, got.Services()))
		}
	}
}

// A read-only worker cannot make changes by reporting them during a recovery.
func TestRecoverRefusesChangesOfReadOnlyWorkers(t *testing.T) {
	live, backup := clusterAndBackup(t)
	live.do(UpdateParams{ReadOnlyWorkers: new(true)})
	signed := live.s.StateFor(nid("w1")).Checkpoint
	networks, services := asJSON(t, live.s.View().Networks()), asJSON(t, live.s.View().Services())
	live.do(network4("new"), service("cache"), RemoveService{servID("db")}, RemoveNetwork{ID: netID("red")},
		UpdateNetwork{ID: netID("blue"), Labels: map[string]string{"team": "a"}},
		UpdateService{servID("shop"), overlay.ServiceUpdate{Labels: map[string]string{"a": "b"}}})
	held := live.s.StateFor(nid("w1")).HeldSince(0)
	held.Checkpoint = signed
	r := recoverWith(t, backup, RecoveryInput{Held: map[overlay.NodeID]overlay.Held{nid("w1"): held}})
	wantReverted(t, r, "creation of network new", "creation of service blue/cache", "removal of service blue/db",
		"removal of network red", "network blue: labels", "service blue/shop: labels")
	if v := backup.s.View(); !v.Params.ReadOnlyWorkers || asJSON(t, v.Networks()) != networks || asJSON(t, v.Services()) != services {
		t.Errorf("recovered networks %s and services %s", asJSON(t, v.Networks()), asJSON(t, v.Services()))
	}
}

// With more protected networks than a checkpoint can list, a new network is kept if it is in use.
func TestRecoverKeepsUsedNetworksWithoutDigests(t *testing.T) {
	live, backup := clusterAndBackup(t)
	for _, w := range []*harness{live, backup} {
		w.do(UpdateParams{ReadOnlyWorkers: new(true)})
		for i := range maxCheckpointNetworks {
			w.do(network4(fmt.Sprint("n", i)))
		}
	}
	live.do(network4("used"), network4("idle"), GrantLease{Network: netID("used"), Node: nid("w1")})
	wantReverted(t, recoverWith(t, backup, RecoveryInput{Held: heldBy(live, "w1", "w2")}), "creation of network idle")
	if _, kept := backup.s.NetworkNamed("used"); !kept {
		t.Error("the network with a lease is gone")
	}
}

// A policy that is newer than the backup protects its network, and only that one.
func TestRecoverRefusesChangesToRestrictedNetworks(t *testing.T) {
	live, backup := clusterAndBackup(t)
	live.do(SetPolicy{netID("blue"), &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce, Nodes: "zone=prod"}})
	signed, labels := live.s.StateFor(nid("w1")).Checkpoint, map[string]string{"team": "a"}
	live.do(UpdateNetwork{ID: netID("blue"), Labels: labels}, UpdateNetwork{ID: netID("red"), Labels: labels}, service("cache"))
	held := live.s.StateFor(nid("w1")).HeldSince(0)
	held.Checkpoint = signed
	r := recoverWith(t, backup, RecoveryInput{Held: map[overlay.NodeID]overlay.Held{nid("w1"): held}})
	wantReverted(t, r, "network blue: labels", "creation of service blue/cache")
	blue, _ := backup.s.NetworkNamed("blue")
	red, _ := backup.s.NetworkNamed("red")
	if !blue.Policy.RestrictsNodes() || len(blue.Labels) != 0 || len(red.Labels) != 1 {
		t.Errorf("recovered %+v and %+v", blue, red)
	}
}
