package state

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestUpdateNetwork(t *testing.T) {
	w := threeNodes(t)
	blue := network4("blue", "10.1.0.0/30")
	blue.Spec.Labels = map[string]string{"team": "a", "old": ""}
	w.do(blue, network4("red"), GrantLease{Network: blue.ID, Node: nid("w1")}, UpdateNetwork{
		ID: blue.ID, Labels: map[string]string{"team": "b"}, DropLabels: []string{"old", "never"},
		Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.2.0.0/29"), Aux: map[string]netip.Addr{"router": addr("10.2.0.2")}}},
	})
	n := w.s.View().networks[blue.ID].def
	if len(n.Labels) != 1 || n.Labels["team"] != "b" || len(n.Subnets) != 2 || n.Subnets[1].Gateway != addr("10.2.0.1") {
		t.Fatalf("the network is %+v", n)
	}
	if f := w.s.StateFor(nid("w1")); len(f.Networks.At(blue.ID).Subnets) != 2 {
		t.Error("the participant does not see the new subnet")
	}
	if f := w.s.StateFor(nid("w2")); f.Networks.Len() != 0 || f.Catalog.Len() != 2 {
		t.Errorf("a non-participant sees %+v and %+v", f.Networks, f.Catalog)
	}

	// w1 has the /30's only address, so w2 gets unreserved addresses from the second subnet.
	g := grantOf(t, w, GrantLease{Network: blue.ID, Node: nid("w2"), Want: 4})
	for _, r := range g {
		if !netip.MustParsePrefix("10.2.0.0/29").Contains(r.First) || r.First == addr("10.2.0.1") || r.Last == addr("10.2.0.2") {
			t.Errorf("w2 got %s-%s", r.First, r.Last)
		}
	}

	// An added subnet is taken out of the pools.
	w.do(UpdateNetwork{ID: blue.ID, Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.64.1.0/24")}}}, network4("third"), network4("fourth"))
	for _, name := range []string{"third", "fourth"} {
		if p := w.s.View().networks[netID(name)].def.Subnets[0].Prefix; p == netip.MustParsePrefix("10.64.1.0/24") {
			t.Errorf("%s got %s too", name, p)
		}
	}
	for _, tc := range []struct {
		u    UpdateNetwork
		kind overlay.Kind
		part string
	}{
		{UpdateNetwork{ID: netID("x")}, overlay.NotFound, "not found; see `heddle network ls`"},
		{UpdateNetwork{ID: blue.ID, Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.1.0.0/24")}}}, overlay.Invalid, "overlap"},
		{UpdateNetwork{ID: blue.ID, Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.3.0.0/24"), Gateway: addr("10.4.0.1")}}}, overlay.Invalid, "gateway"},
		{UpdateNetwork{ID: blue.ID, Subnets: []overlay.Subnet{{}}}, overlay.Invalid, "subnet"},
	} {
		_, err := w.try(tc.u)
		wantErr(t, err, tc.kind, tc.part)
	}
}

// Network names stay unique, and every node sees a rename.
func TestRenameNetwork(t *testing.T) {
	w := threeNodes(t)
	w.do(network4("blue"), network4("red"))
	before := w.s.StateFor(nid("w2"))
	w.do(UpdateNetwork{ID: netID("blue"), Name: "green"}, UpdateNetwork{ID: netID("blue"), Name: "green"})
	d, ok := w.s.Since(before.Revision, nid("w2"))
	if f := d.Apply(before); !ok || f.Catalog.At(netID("blue")).Name != "green" || f.Catalog.At(netID("red")).Name != "red" {
		t.Errorf("another node sees %+v", f.Catalog)
	}
	_, err := w.try(UpdateNetwork{ID: netID("red"), Name: "green"})
	wantErr(t, err, overlay.Exists, `already`)
	_, err = w.try(UpdateNetwork{ID: netID("red"), Name: "-"})
	wantErr(t, err, overlay.Invalid, `network`)
	blue := network4("blue") // the name is free again
	blue.ID = netID("another")
	w.do(blue, RemoveNetwork{netID("blue")}, UpdateNetwork{ID: netID("red"), Name: "green"})
	d, ok = w.s.Since(before.Revision, nid("w2"))
	if f := d.Apply(before); !ok || asJSON(t, f) != asJSON(t, w.s.StateFor(nid("w2"))) {
		t.Errorf("after a removal another node sees %+v", f.All())
	}
}

// grantOf applies a grant and returns the ranges of the resulting lease.
func grantOf(t *testing.T, w *harness, g GrantLease) []overlay.GrantedRange {
	t.Helper()
	res, err := w.try(g)
	if err != nil {
		t.Fatal(err)
	}
	var l overlay.Lease
	if err := res.(GrantResult).Leases[g.Node].Decode(overlay.DomainLease, &l); err != nil {
		t.Fatal(err)
	}
	return l.Grants
}

// When a pool is exhausted, allocation continues in the next.
func TestFullPool(t *testing.T) {
	w := newHarness(t)
	first := initCmd()
	first.Params.Pools = []netip.Prefix{netip.MustParsePrefix("10.64.0.0/23")}
	w.do(first, network4("a"), network4("b"))
	_, err := w.try(network4("c"))
	wantErr(t, err, overlay.Exhausted, "heddle update --default-addr-pool")
	w.do(UpdateParams{AddPools: []netip.Prefix{netip.MustParsePrefix("10.80.0.0/24")}}, network4("c"))
	if p := w.s.View().networks[netID("c")].def.Subnets[0].Prefix; p != netip.MustParsePrefix("10.80.0.0/24") {
		t.Errorf("c has %s", p)
	}
}

// An allowed address is never leased, and a leased address cannot be allowed until it is released.
func TestAllowances(t *testing.T) {
	w := threeNodes(t)
	blue := network4("blue", "10.1.0.0/28")
	blue.Spec.Allow = overlay.Allowance{Addresses: []netip.Addr{addr("10.1.0.2")}, Sources: []netip.Prefix{netip.MustParsePrefix("192.168.50.0/24")}}
	w.do(blue, GrantLease{Network: blue.ID, Node: nid("w1"), Addrs: []netip.Addr{addr("10.1.0.9")}})
	allow := func(ips ...string) UpdateNetwork {
		u := UpdateNetwork{ID: blue.ID}
		for _, ip := range ips {
			u.Allow.Addresses = append(u.Allow.Addresses, addr(ip))
		}
		return u
	}
	_, err := w.try(allow("10.1.0.10", "10.1.0.9"))
	wantErr(t, err, overlay.Exists, "leased to node w1")
	_, err = w.try(allow("10.1.0.1"))
	wantErr(t, err, overlay.Invalid, "gateway")
	_, err = w.try(allow("10.9.0.1"))
	wantErr(t, err, overlay.Invalid, "subnets")
	w.do(ReleaseAddresses{signedRelease("w1", overlay.GrantedRange{First: addr("10.1.0.9"), Last: addr("10.1.0.9"), Index: w.s.tables.applied - 3}), now})
	w.do(allow("10.1.0.9", "10.1.0.2"), UpdateNetwork{ID: blue.ID, Disallow: overlay.Allowance{Addresses: []netip.Addr{addr("10.1.0.2")}}})
	if got := w.s.View().networks[blue.ID].def.Allow; len(got.Addresses) != 1 || got.Addresses[0] != addr("10.1.0.9") || len(got.Sources) != 1 {
		t.Errorf("allowance = %+v", got)
	}
	for _, again := range []bool{false, true} { // and after a restart
		for _, ip := range []string{"10.1.0.2", "10.1.0.9"} {
			_, err := w.try(GrantLease{Network: blue.ID, Node: nid("w2"), Addrs: []netip.Addr{addr(ip)}, Now: now + 1000})
			wantErr(t, err, overlay.Invalid, "auxiliary")
		}
		for _, g := range grantOf(t, w, GrantLease{Network: blue.ID, Node: nid("w2"), Want: 4, Now: now + 1000}) {
			if g.Has(addr("10.1.0.2")) || g.Has(addr("10.1.0.9")) {
				t.Errorf("restarted %v: leased %s-%s", again, g.First, g.Last)
			}
		}
		restored := New()
		if err := restored.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil {
			t.Fatal(err)
		}
		w.s = restored
	}
}
