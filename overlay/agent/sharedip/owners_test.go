package sharedip

import (
	"net/netip"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// An unsolicited announcement takes an address over. A reply wins it only if it has no responsive
// owner.
func TestTaken(t *testing.T) {
	ip, now := netip.MustParseAddr("10.1.0.50"), time.UnixMilli(5000)
	allow := overlay.Allowance{Addresses: []netip.Addr{ip}}
	n := overlay.Network{NetworkSpec: overlay.NetworkSpec{Allow: allow}}
	one, two := overlay.MAC{2, 1}, overlay.MAC{2, 2}
	for _, tt := range []struct {
		name        string
		has         overlay.Taken // the first endpoint's current claim
		by          overlay.MAC
		unsolicited bool
		want        overlay.EndpointID // the endpoint whose addresses change
		turn        uint64
	}{
		{"reply for an unowned address", overlay.Taken{}, one, false, "e1", 1},
		{"reply for an owned address", overlay.Taken{IP: ip, Turn: 7}, two, false, "", 0},
		{"unsolicited announcement", overlay.Taken{IP: ip, Turn: 7}, two, true, "e2", 5000},
		{
			"unsolicited announcement with a slow clock",
			overlay.Taken{IP: ip, Turn: 9000},
			two, true, "e2",
			9001,
		},
		{
			"reply while the owner is unresponsive",
			overlay.Taken{IP: ip, Turn: 7, Quiet: true},
			two, false, "e2", 8,
		},
		{
			"announcement from an unknown MAC",
			overlay.Taken{IP: ip, Turn: 7},
			overlay.MAC{2, 3},
			true, "",
			0,
		},
	} {
		local := []plan.Endpoint{
			{ID: "e1", MAC: one, Allow: allow},
			{ID: "e2", MAC: two, Allow: allow},
		}
		if tt.has.Turn > 0 {
			local[0].Taken = []overlay.Taken{tt.has}
		}
		batch := Announcements{
			All:          []datapath.Announced{{IP: ip, MAC: datapath.MAC(tt.by), Unsolicited: tt.unsolicited, Arrived: now}},
			Unresponsive: func(netip.Addr, overlay.MAC) bool { return false },
		}
		got := batch.Taken(n, local, nil, new(KnownTurns))
		if tt.want == "" {
			if len(got) > 0 {
				t.Errorf("%s: got %v, want no change", tt.name, got)
			}
			continue
		}
		if all := got[tt.want]; len(got) != 1 || len(all) != 1 || all[0].Turn != tt.turn ||
			all[0].IP != ip {
			t.Errorf("%s: %v, want %s to have it at turn %d", tt.name, got, tt.want, tt.turn)
		}
	}
}

// Neither node has the other's record yet. The takeover wins, although the reply to a probe is later.
func TestReplyLosesToConcurrentTakeover(t *testing.T) {
	ip, mac := netip.MustParseAddr("10.1.0.50"), overlay.MAC{2, 1}
	allow := overlay.Allowance{Addresses: []netip.Addr{ip}}
	n := overlay.Network{NetworkSpec: overlay.NetworkSpec{Allow: allow}}
	turn := func(ms int64, unsolicited ...bool) uint64 {
		batch := Announcements{MayRenew: true, Unresponsive: func(netip.Addr, overlay.MAC) bool { return false }}
		for _, u := range unsolicited {
			batch.All = append(batch.All, datapath.Announced{IP: ip, MAC: datapath.MAC(mac), Unsolicited: u, Arrived: time.UnixMilli(ms)})
		}
		return batch.Taken(n, []plan.Endpoint{{ID: "e", MAC: mac, Allow: allow}}, nil, new(KnownTurns))["e"][0].Turn
	}

	if reply, takeover := turn(5010, false), min(turn(5000, true), turn(5000, false, true)); reply >= takeover {
		t.Errorf("the reply has the turn %d, and the takeover %d", reply, takeover)
	}
}
