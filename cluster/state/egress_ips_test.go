package state

import (
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func sampleEgressIP(network, name, address string) overlay.EgressIP {
	return overlay.EgressIP{Network: netID(network), EgressIPSpec: overlay.EgressIPSpec{
		Name: name, Addresses: []netip.Addr{addr(address)}, Tags: []string{"billing"},
		To: []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24")},
	}}
}

func TestEgressIPs(t *testing.T) {
	w := threeNodes(t)
	w.do(network4("blue", "10.1.0.0/24"), CreateFloating{overlay.FloatingAddress{Address: addr("192.0.2.50")}},
		CreateEgressIP{sampleEgressIP("blue", "b", "192.0.2.51")}, CreateEgressIP{sampleEgressIP("blue", "a", "192.0.2.50")},
		GrantLease{Network: netID("blue"), Node: nid("w1"), Bare: true},
		RemoveEgressIP{"b"}, CreateEgressIP{sampleEgressIP("blue", "c", "192.0.2.52")})
	f := w.s.StateFor(nid("w1"))
	if all := f.EgressIPs; len(all) != 2 || all[0].Number != 2 || all[1].Number != 1 {
		t.Errorf("got %+v, want a with number 2, and c with the number that b has freed", all)
	}
	if len(f.Leases) != 1 {
		t.Error("a gateway left the network while it still has egress IPs")
	}
	for want, c := range map[string]Command{
		"already exists":          CreateEgressIP{sampleEgressIP("blue", "a", "192.0.2.53")},
		"no subnet in the family": CreateEgressIP{overlay.EgressIP{Network: netID("blue"), EgressIPSpec: overlay.EgressIPSpec{Name: "d", Addresses: []netip.Addr{addr("2001:db8::1")}}}},
		"is used by egress IP a":  RemoveFloating{addr("192.0.2.50")},
		"has egress IP a":         RemoveNetwork{netID("blue")},
		"not found":               RemoveEgressIP{"b"},
	} {
		if _, err := w.try(c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want an error containing %q", c, err, want)
		}
	}
	w.do(RemoveEgressIP{"a"}, RemoveEgressIP{"c"})
	d, _ := w.s.Since(f.Revision, nid("w1"))
	if f = d.Apply(f); f.EgressIPs != nil || len(f.Leases) != 0 {
		t.Errorf("after the removal, the node has egress IPs %v and %d leases", f.EgressIPs, len(f.Leases))
	}
}

func TestRecoverAdoptsOnlyVerifiedEgressIPs(t *testing.T) {
	for _, forged := range []bool{false, true} {
		live, backup := clusterAndBackup(t)
		live.do(CreateEgressIP{sampleEgressIP("blue", "out", "198.51.100.1")})
		held, want := heldBy(live, "w1"), live.s.FloatingAndEgressIPs().EgressIPs
		if forged {
			held[nid("w1")].Settings.EgressIPs = []overlay.EgressIP{sampleEgressIP("blue", "forged", "198.51.100.1")}
			want = nil
		}
		r := recoverWith(t, backup, RecoveryInput{Held: held})
		if got := backup.s.FloatingAndEgressIPs().EgressIPs; !reflect.DeepEqual(got, want) {
			t.Errorf("forged = %t: recovered %+v, want %+v", forged, got, want)
		}
		if forged {
			wantReverted(t, r, "egress IP forged")
		}
	}
}
