package state

import (
	"bytes"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func ingress(port uint16) []overlay.Publish {
	return []overlay.Publish{{Port: port, Target: 80, Proto: "tcp", Mode: overlay.PublishIngress}}
}

// clusterAndBackup returns a cluster in which only w1 participates in network blue, and a copy of
// it.
func clusterAndBackup(t *testing.T) (live, backup *harness) {
	live = threeNodes(t)
	live.do(network4("blue", "10.1.0.0/24"), network4("red", "10.2.0.0/24"),
		published("shop", 8080), published("api", 9000), service("db"),
		CreateFloating{overlay.FloatingAddress{Address: addr("198.51.100.1")}},
		GrantLease{Network: netID("blue"), Node: nid("w1")})
	backup = &harness{tb: t, s: New(), index: live.index}
	if err := backup.s.Restore(bytes.NewReader(snapshot(t, live.s))); err != nil {
		t.Fatal(err)
	}
	return live, backup
}

// changeEverything changes one object of every kind.
func changeEverything(w *harness) {
	w.do(
		UpdateService{servID("api"), overlay.ServiceUpdate{DropPublish: []overlay.ProtoPort{{Proto: "tcp", Port: 9000}}}},
		UpdateService{servID("shop"), overlay.ServiceUpdate{
			Publish: slices.Concat(ingress(9000), ingress(25)),
			Policy:  overlay.PolicyUpdate{AllowFrom: []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24")}},
		}},
		RemoveService{servID("db")},
		UpdateNetwork{ID: netID("red"), Name: "green"},
		UpdateNetwork{
			ID: netID("blue"), Name: "red", Labels: map[string]string{"team": "a"},
			Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.3.0.0/24")}},
			Allow:   overlay.Allowance{Addresses: []netip.Addr{addr("10.1.0.200")}},
		},
		GrantLease{Network: netID("blue"), Node: nid("w1"), Addrs: []netip.Addr{addr("10.3.0.9")}},
		join("w3", "wt"),
		UpdateNode{Node: nid("w3"), Labels: map[string]string{"edge": "yes"}},
		UpdateNode{Node: nid("w1"), Labels: map[string]string{"zone": "a"}},
		SetAvailability{nid("w2"), overlay.Drain},
		RemoveFloating{addr("198.51.100.1")},
		CreateFloating{overlay.FloatingAddress{Address: addr("198.51.100.2")}},
		UpdateParams{Publishable: overlay.PortList{{First: 8000, Last: 9999}}},
		RevokeToken{"mt"},
	)
}

// heldBy returns the whole state of the nodes, as cluster.CollectState collects it.
func heldBy(w *harness, nodes ...string) map[overlay.NodeID]overlay.Held {
	held := map[overlay.NodeID]overlay.Held{}
	for _, n := range nodes {
		held[nid(n)] = w.s.StateFor(nid(n)).HeldSince(0)
	}
	return held
}

// recoverWith recovers m1 and checks that the result is a valid snapshot.
func recoverWith(t *testing.T, w *harness, a RecoveryInput) overlay.Recovery {
	t.Helper()
	a.Self, a.Now = nid("m1"), now
	r, err := w.s.Recover(a)
	if err == nil {
		err = New().Restore(bytes.NewReader(snapshot(t, w.s)))
	}
	if err != nil {
		t.Fatal(err)
	}
	w.index = w.s.View().Revision
	return r
}

func wantReverted(t *testing.T, r overlay.Recovery, parts ...string) {
	t.Helper()
	all := strings.Join(r.Reverted, "\n")
	for _, part := range parts {
		if !strings.Contains(all, part) {
			t.Errorf("%q is not listed as reverted", part)
		}
	}
	if len(r.Reverted) != len(parts) || t.Failed() {
		t.Errorf("reverted:\n%s", all)
	}
}

func TestRecoverAdoptsEveryKindOfChange(t *testing.T) {
	for name, a := range map[string]RecoveryInput{"restore": {}, "old disk": {RolledBack: true}, "fork": {Forked: true}} {
		t.Run(name, func(t *testing.T) {
			live, backup := clusterAndBackup(t)
			live.do(RotateSigningKey{Seed: seed("next"), Now: now})
			for live.step(func(uint64) bool { return true }) {
			}
			changeEverything(live)
			live.do(CreateToken{token("new", overlay.Worker)}, SetUnlockKey{seed("unlock")})
			reverted := []string{"join token new", "unlock key", "key rotate"}
			if a.Forked {
				backup.do(network4("own"))
				reverted = append(reverted, "service red/db")
			}
			a.Held = heldBy(live, "w1", "w2")
			r := recoverWith(t, backup, a)
			wantReverted(t, r, reverted...)
			if got, want := asJSON(t, backup.s.tables.settings()), asJSON(t, live.s.tables.settings()); got != want {
				t.Errorf("settings are %s, want %s", got, want)
			}
			got, want := backup.s.View(), live.s.View()
			for id, s := range want.Services() {
				if !sameJSON(got.Services()[id], s) {
					t.Errorf("service is %+v, want %+v", got.Services()[id], s)
				}
			}
			for _, n := range want.Networks() {
				if is, _ := got.Network(n.ID); !sameJSON(is, n) {
					t.Errorf("network is %+v, want %+v", is, n)
				}
			}
			if _, has := backup.leaseOf("blue", "w1").Granted(addr("10.3.0.9")); !has || len(r.Lost) > 0 {
				t.Errorf("the lease in the new subnet is missing; lost: %v", r.Lost)
			}
			if _, kept := got.Services()[servID("db")]; kept != a.Forked {
				t.Errorf("removed service exists: %v", kept)
			}
			if got.Tokens["mt"].Live(now) || !got.Tokens["wt"].Live(now) || got.Tokens["wt"].Used != 3 {
				t.Errorf("tokens are %+v", got.Tokens)
			}
			if !slices.Contains(r.Updated, "service red/shop") || !slices.Contains(r.Updated, "node w1") {
				t.Errorf("updated: %v", r.Updated)
			}
		})
	}
}

// Without a matching checkpoint, a worker's state counts only for what the API lets it change.
func TestRecoverListsUnverifiedChanges(t *testing.T) {
	unverified := []string{"port 25/tcp", "network red: allow=", "node w1: labels=", "node w2: availability=", "node w3: labels="}
	reported := []string{"cluster settings: publishable=", "creation of floating IP 198.51.100.2", "removal of floating IP 198.51.100.1"}
	for name, c := range map[string]struct {
		edit     func(h *overlay.Held, old overlay.Signed)
		reverted []string
	}{
		"older version": {
			func(h *overlay.Held, _ overlay.Signed) { h.Settings, h.Checkpoint = nil, overlay.Signed{} },
			[]string{"join tokens", "does not report them"},
		},
		"older checkpoint": {func(h *overlay.Held, old overlay.Signed) { h.Checkpoint = old }, reported},
		"wrong signing key": {
			func(h *overlay.Held, _ overlay.Signed) {
				h.Checkpoint = h.Checkpoint.Resigned(overlay.DomainCheckpoint, key32("w1"))
			},
			slices.Concat(reported, []string{"join tokens"}),
		},
	} {
		t.Run(name, func(t *testing.T) {
			live, backup := clusterAndBackup(t)
			before, old := backup.s.tables.settings().Digest(), live.s.StateFor(nid("w1")).Checkpoint
			changeEverything(live)
			held := heldBy(live, "w1")
			h := held[nid("w1")]
			c.edit(&h, old)
			held[nid("w1")] = h
			wantReverted(t, recoverWith(t, backup, RecoveryInput{Held: held}), slices.Concat(unverified, c.reverted)...)
			if backup.s.tables.settings().Digest() != before {
				t.Errorf("a worker changed the settings to %s", asJSON(t, backup.s.tables.settings()))
			}
			if shop := backup.s.View().Services()[servID("shop")]; len(shop.Policy.AllowFrom) != 1 || len(shop.Publish) != 2 {
				t.Errorf("the service is %+v", shop)
			}
		})
	}
}

// A node that was promoted after the backup could lead a cluster of its own, and one that was
// demoted could not.
func TestRecoverUsesTheNewerRoles(t *testing.T) {
	live, backup := clusterAndBackup(t)
	live.do(join("m2", "mt"))
	backup.do(join("m2", "mt"))
	live.do(SetRole{nid("w2"), overlay.Manager}, SetRole{nid("m2"), overlay.Worker})
	r := recoverWith(t, backup, RecoveryInput{Held: heldBy(live, "w1")})
	if !slices.Equal(r.Removed, []string{"w2"}) || !slices.Equal(r.Silent, []string{"m2"}) {
		t.Errorf("recovery = %+v", r)
	}
	wantReverted(t, r)
}

func TestRecoverClosesPortsOfVanishedServices(t *testing.T) {
	live, backup := clusterAndBackup(t)
	live.do(RemoveService{servID("shop")})
	wantReverted(t, recoverWith(t, backup, RecoveryInput{Held: heldBy(live, "w2")}), "service blue/shop")
	if backup.s.View().Services()[servID("shop")].Ingress() {
		t.Error("the port is open again")
	}
}

func TestRecoverAsksParticipantsAboutRemovedServices(t *testing.T) {
	live, backup := clusterAndBackup(t)
	live.do(RemoveService{servID("db")})
	held := heldBy(live, "w1")
	live.do(network4("later"))
	maps.Copy(held, heldBy(live, "w2"))
	if r := recoverWith(t, backup, RecoveryInput{Held: held}); !slices.Equal(r.Gone, []string{"service db"}) {
		t.Errorf("recovery = %+v", r)
	}
}

func TestRecoverKeepsOwnChangeAfterFork(t *testing.T) {
	live, backup := clusterAndBackup(t)
	changeEverything(live)
	backup.do(UpdateService{servID("shop"), overlay.ServiceUpdate{Publish: ingress(8088)}})
	wantReverted(t, recoverWith(t, backup, RecoveryInput{Forked: true, Held: heldBy(live, "w1")}), "allowFrom", "service red/db")
	if shop := backup.s.View().Services()[servID("shop")]; len(shop.Publish) != 2 || shop.Publish[1].Port != 8088 {
		t.Errorf("the service is %+v", shop)
	}
}

func TestLearnAdoptsServiceUpdates(t *testing.T) {
	live, backup := clusterAndBackup(t)
	changeEverything(live)
	recoverWith(t, backup, RecoveryInput{})
	before, clusterState := backup.s.View().Revision, backup.s.StateFor(nid("w2"))
	learn := Learn{nid("w1"), heldBy(live, "w1")[nid("w1")]}
	learn.Held.Told = nil
	r, _, err := backup.s.TryLearn(learn)
	all := strings.Join(r.Reverted, "\n")
	if err != nil || !strings.Contains(all, "node w1: labels=") || !strings.Contains(all, `network red: name="green"`) {
		t.Errorf("recovery = %+v, %v", r, err)
	}
	backup.do(learn)
	if got, want := backup.s.View().Services()[servID("shop")], live.s.View().Services()[servID("shop")]; !sameJSON(got, want) {
		t.Errorf("the service is %+v, want %+v", got, want)
	}
	d, ok := backup.s.Since(before, nid("w2"))
	if !ok || !sameJSON(d.Apply(clusterState), backup.s.StateFor(nid("w2"))) {
		t.Errorf("the delta %+v does not lead to the current state", d)
	}
}
