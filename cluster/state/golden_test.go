package state

import (
	"bytes"
	"encoding/json"
	"flag"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

var update = flag.Bool("update", false, "rewrite the golden files; only for a format that was never released")

// golden compares got with a file in testdata, or writes the file with -update.
func golden(t *testing.T, name string, got []byte) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *update {
		if err := os.WriteFile(path, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("%s:\n%s\nwant\n%s", path, got, want)
	}
}

// sampleLog returns a log with every kind of command.
func sampleLog() []Command {
	full := CreateNetwork{ID: netID("blue"), Avoid: []netip.Prefix{netip.MustParsePrefix("10.64.0.0/24")}, Spec: overlay.NetworkSpec{
		Name: "blue", Driver: overlay.DriverOverlay, IPv4: true, IPv6: true, Internal: true,
		Labels: map[string]string{"team": "loom"}, Options: map[string]string{"mtu": "1400"},
		Subnets: []overlay.Subnet{{
			Prefix: netip.MustParsePrefix("10.1.0.0/24"), Gateway: addr("10.1.0.254"), Range: netip.MustParsePrefix("10.1.0.128/25"),
			Aux: map[string]netip.Addr{"printer": addr("10.1.0.130")},
		}},
	}}
	encrypted := network4("red")
	encrypted.Spec.Encrypted = true
	shared := network4("lan")
	shared.Spec.Driver, shared.Spec.Shared, shared.Spec.Parents = overlay.DriverMacvlan, true, overlay.Parents{string(nid("w1")): "eth0", overlay.OtherNodes: "en*.10"}
	limited := token("mt", overlay.Manager)
	limited.Uses = 1
	return []Command{
		initCmd(),
		CreateToken{token("wt", overlay.Worker)},
		CreateToken{limited},
		join("w1", "wt"),
		join("m2", "mt"),
		join("gone", "wt"),
		join("left", "wt"),
		SetRole{nid("w1"), overlay.Manager},
		SetAvailability{nid("w1"), overlay.Pause},
		SetAvailability{nid("w1"), overlay.Active},
		UpdateNode{Node: nid("w1"), Control: netip.MustParseAddrPort("192.0.2.9:5377"), Gossip: netip.MustParseAddrPort("[2001:db8::9]:5378")},
		full,
		encrypted,
		GrantLease{Network: netID("blue"), Node: nid("w1"), Want: 2, Addrs: []netip.Addr{addr("10.1.0.7")}},
		GrantLease{Network: netID("blue"), Node: nid("m2")},
		GrantLease{Network: netID("blue"), Node: nid("gone"), Spare: true, Now: now + 4},
		GrantLease{Network: netID("blue"), Node: nid("left"), Now: now + 4},
		RemoveNode{Node: nid("left"), Consent: true, Now: now + 4},
		RevokeToken{"mt"},
		RotateTokens{token("wt2", overlay.Worker)},
		RemoveNode{Node: nid("m2")},
		RemoveNetwork{netID("red")},
		ReleaseAddresses{signedRelease("w1", overlay.GrantedRange{First: addr("10.1.0.128"), Last: addr("10.1.0.128"), Index: 14}), now + 5},
		RemoveNode{Node: nid("gone"), Force: true, Now: now + 6},
		Unfence{nid("m2"), now + 7},
		UpdateNetwork{
			ID: netID("blue"), Name: "azure", Labels: map[string]string{"tier": "front"}, DropLabels: []string{"team"},
			Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.2.0.0/24")}, {Prefix: netip.MustParsePrefix("fd00:2::/64"), Gateway: addr("fd00:2::9")}},
		},
		UpdateParams{AddPools: []netip.Prefix{netip.MustParsePrefix("10.128.0.0/16")}},
		SetLevel{Level},
		CreateService{servID("web"), netID("blue"), overlay.ServiceSpec{
			Name: "web", Mode: overlay.ModeVIP, VIPs: []netip.Addr{addr("10.1.0.253")}, Ports: []overlay.ServicePort{{Name: "http", Proto: "tcp", Port: 80, Target: 8080}},
			Selector: map[string]string{"tier": "front"}, Labels: map[string]string{"team": "loom"},
			Health:  overlay.Health{Kind: overlay.HealthHTTP, Port: 8081, Path: "/ready", Interval: time.Second, Timeout: time.Second, Rise: 2, Fall: 3},
			Publish: []overlay.Publish{{Port: 80, Target: 8080, Proto: "tcp", Mode: overlay.PublishIngress}, {Addr: addr("192.0.2.1"), Target: 8080, Proto: "udp", Mode: overlay.PublishLocal}},
		}, now + 8},
		CreateService{servID("db"), netID("blue"), overlay.ServiceSpec{Name: "db", Mode: overlay.ModeDNSRR}, now + 8},
		CreateService{servID("gone"), netID("blue"), overlay.ServiceSpec{Name: "gone", Mode: overlay.ModeVIP}, now + 8},
		UpdateService{servID("web"), overlay.ServiceUpdate{
			Ports: []overlay.ServicePort{{Proto: "udp", Port: 53, Target: 5353}}, DropPorts: []overlay.ProtoPort{{Proto: "tcp", Port: 80}},
			Publish: []overlay.Publish{{Target: 5353, Proto: "udp", Mode: overlay.PublishIngress}}, DropPublish: []overlay.ProtoPort{{Proto: "tcp", Port: 80}},
			Selector: map[string]string{}, Health: &overlay.Health{Kind: overlay.HealthTCP, Port: 5353}, Labels: map[string]string{"team": "weft"}, DropLabels: []string{"none"},
		}},
		RemoveService{servID("gone")},
		shared,
		UpdateNetwork{ID: netID("lan"), Parents: overlay.Parents{string(nid("w1")): "eth1"}},
		RotateGossipKey{Key: seed("second gossip key")},
		UpdateNetwork{
			ID: netID("blue"), Allow: overlay.Allowance{Addresses: []netip.Addr{addr("10.1.0.200"), addr("10.1.0.201")}, Sources: []netip.Prefix{netip.MustParsePrefix("192.168.50.0/24")}},
			Disallow: overlay.Allowance{Addresses: []netip.Addr{addr("10.1.0.9")}},
		},
		UpdateParams{Publishable: overlay.PortList{{First: 53, Last: 53}, {First: 1024, Last: 65535}}},
		UpdateService{servID("db"), overlay.ServiceUpdate{
			Ports:   []overlay.ServicePort{{Proto: "sctp", Port: 3868, Target: 3868}},
			Publish: []overlay.Publish{{Port: 40000, Target: 40000, Count: 10000, Proto: "udp", Mode: overlay.PublishIngress}},
		}},
		UpdateService{servID("db"), overlay.ServiceUpdate{DropPublish: []overlay.ProtoPort{{Proto: "udp", Port: 40000, Count: 400}}}},
		SetUnlockKey{seed("unlock key")},
		Learn{nid("w1"), overlay.Held{Revision: 40, Services: map[overlay.ServiceID]overlay.Service{servID("late"): {ID: servID("late"), Created: 39}}}},
		RotateSigningKey{Seed: seed("second signing key"), Now: now},
		RotateCA{CA: caCert(), Key: key32("ca"), Former: [][]byte{{1}}, Now: now + 1},
		RotateGossipKey{Key: seed("third gossip key"), Now: now + 2},
		UpdateParams{RotateKeys: overlay.MinCycle, RotateCA: overlay.Never},
		UpdateNode{Node: nid("w1"), Labels: map[string]string{"rack": "a4", "ssd": ""}},
		UpdateNode{Node: nid("w1"), DropLabels: []string{"ssd"}},
		CreateFloating{overlay.FloatingAddress{Address: addr("192.0.2.50"), Interface: "eth1", NodeLabels: map[string]string{"rack": "a4"}}},
		CreateFloating{overlay.FloatingAddress{Address: addr("2001:db8::50")}},
		RemoveFloating{addr("2001:db8::50")},
		network4("green"),
		UpdateService{servID("db"), overlay.ServiceUpdate{Networks: []overlay.NetworkID{netID("green")}}},
		UpdateService{servID("web"), overlay.ServiceUpdate{Networks: []overlay.NetworkID{netID("green")}, DropNetworks: []overlay.NetworkID{netID("blue")}}},
		UpdateParams{TransitSubnet: overlay.DefaultTransitSubnet},
		SetPolicy{netID("blue"), samplePolicy(5432)},
		CreateEgressIP{sampleEgressIP("green", "out", "192.0.2.50")},
		CreateEgressIP{sampleEgressIP("green", "old", "192.0.2.51")},
		RemoveEgressIP{"old"},
		SetOwnAvailability{nid("w1"), overlay.Drain},
		SetOwner{Address: addr("192.0.2.50"), Owner: "shop"},
		Transaction{If: map[string]string{"network/shop": ""}, Commands: Batch{network4("shop"), SetOwner{EgressIP: "out", Owner: "shop"}}},
		ephemeralToken(),
		join("e1", "et"),
		replacement("e1"),
		ExpireNode{nid("e1"), 10 * time.Minute, now},
		UpdateService{servID("db"), overlay.ServiceUpdate{IngressNodes: []string{"m1", "w1"}}},
		RemoveNetwork{netID("red")}, // refused
	}
}

// signedRelease returns a node's signed release of addresses in the network blue.
func signedRelease(node string, grants ...overlay.GrantedRange) overlay.Signed {
	s, err := overlay.Sign(overlay.DomainRelease, key32(node), overlay.Release{V: 1, Place: initCmd().Place, Network: netID("blue"), Node: nid(node), Grants: grants})
	if err != nil {
		panic(err)
	}
	return s
}

// TestGolden pins the formats "command" and "snapshot" at this build's feature level: it writes
// these bytes, and reads them into the same state.
func TestGolden(t *testing.T) {
	var log bytes.Buffer
	s := New()
	kinds := map[string]bool{}
	for i, c := range sampleLog() {
		e, err := Encode(Level, "req-"+string(rune('a'+i)), c)
		if err != nil {
			t.Fatal(err)
		}
		log.Write(append(e, '\n'))
		if _, err := s.Apply(uint64(i+1), e); err != nil && i != len(sampleLog())-1 {
			t.Fatalf("%s: %v", kindOf(c).name, err)
		}
		kinds[kindOf(c).name] = true
	}
	if len(kinds) != len(commands) {
		t.Errorf("sampleLog has only %d kinds of command", len(kinds))
	}
	golden(t, "commands-level13.jsonl", log.Bytes())
	golden(t, "snapshot-level13.json", snapshot(t, s))
	golden(t, "facts-level13.json", stateJSON(t, s.StateFor(nid("w1"))))
	if got := snapshot(t, replay(t, "commands-level13.jsonl")); !bytes.Equal(got, snapshot(t, s)) {
		t.Errorf("replaying the golden log gives %s", got)
	}
}

// replay applies a log from testdata.
func replay(t *testing.T, name string) *State {
	t.Helper()
	s := New()
	for i, e := range goldenLines(t, name) {
		if _, err := s.Apply(uint64(i+1), e); Fatal(err) {
			t.Fatal(err)
		}
	}
	return s
}

func goldenLines(t *testing.T, name string) [][]byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	return bytes.Split(bytes.TrimSpace(b), []byte("\n"))
}

func stateJSON(t *testing.T, f *overlay.ClusterState) []byte {
	t.Helper()
	b, err := json.MarshalIndent(f, "", " ")
	if err != nil {
		t.Fatal(err)
	}
	return append(b, '\n')
}

// FuzzApply applies arbitrary bytes to pairs of states at various stages. They must agree, not
// panic, and produce a snapshot that can be restored.
func FuzzApply(f *testing.F) {
	for i, c := range sampleLog() {
		e, err := Encode(Level, string(rune('a'+i)), c)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(e)
	}
	f.Add([]byte(`{"v":1,"level":1,"kind":"grant","body":{"addrs":["::ffff:10.1.0.1","fe80::1%x"]}}`))
	step := 5
	if testing.Short() {
		step = 25
	}
	f.Fuzz(func(t *testing.T, entry []byte) {
		for n := 0; n < len(sampleLog()); n += step {
			a, b := New(), New()
			for i, c := range sampleLog()[:n] {
				e, _ := Encode(Level, "", c)
				a.Apply(uint64(i+1), e)
			}
			if err := b.Restore(bytes.NewReader(snapshot(t, a))); err != nil {
				t.Fatal(err)
			}
			for i := range 2 {
				resA, errA := a.Apply(uint64(100+i), entry)
				resB, errB := b.Apply(uint64(100+i), entry)
				if asJSON(t, resA) != asJSON(t, resB) || (errA == nil) != (errB == nil) {
					t.Fatalf("the original state returned %v, %v, but the restored one %v, %v", resA, errA, resB, errB)
				}
				if Fatal(errA) {
					return
				}
			}
			if x, y := snapshot(t, a), snapshot(t, b); !bytes.Equal(x, y) {
				t.Fatalf("%s\n%s", x, y)
			}
			if err := b.Restore(bytes.NewReader(snapshot(t, a))); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// FuzzRestore restores arbitrary bytes. Any state that loads must survive a snapshot round trip and
// then apply commands identically.
func FuzzRestore(f *testing.F) {
	w := &harness{tb: f, s: New()}
	f.Add(snapshot(f, w.s))
	for _, c := range sampleLog() {
		w.try(c)
		f.Add(snapshot(f, w.s))
	}
	f.Fuzz(func(t *testing.T, file []byte) {
		a, b := New(), New()
		if err := a.Restore(bytes.NewReader(file)); err != nil {
			if !Fatal(err) {
				t.Fatalf("not fatal: %v", err)
			}
			return
		}
		if err := b.Restore(bytes.NewReader(snapshot(t, a))); err != nil {
			t.Fatal(err)
		}
		for i, c := range sampleLog() {
			e, _ := Encode(Level, "", c)
			a.Apply(a.tables.applied+1, e)
			b.Apply(b.tables.applied+1, e)
			if x, y := snapshot(t, a), snapshot(t, b); !bytes.Equal(x, y) {
				t.Fatalf("after %d commands\n%s\n%s", i+1, x, y)
			}
		}
	})
}
