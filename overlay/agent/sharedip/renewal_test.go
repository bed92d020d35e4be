package sharedip

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// A workload on another node may have taken the address, with its record still on the way. The
// apparent owner's announcement must outrank that record, but a flood must not become one of records.
func TestOwnerRenewsItsTurn(t *testing.T) {
	for name, c := range map[string]struct {
		unsolicited     bool
		frames          int
		interval        time.Duration
		atLeast, atMost int
	}{
		"a few announcements": {true, 3, 30 * time.Millisecond, 3, 3},
		"one each second":     {true, 20, time.Second, 20, 20},
		"a flood for 10 s":    {true, 10_000, time.Millisecond, 10, 16},
		"replies to probes":   {false, 20, time.Second, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			ip, start := netip.MustParseAddr("10.1.0.50"), uint64(time.Now().UnixMilli())
			allow := overlay.Allowance{Addresses: []netip.Addr{ip}}
			network := overlay.Network{NetworkSpec: overlay.NetworkSpec{Allow: allow}}
			owner := plan.Endpoint{ID: "e1", MAC: overlay.MAC{2, 1}, Allow: allow, Taken: []overlay.Taken{{IP: ip, Turn: 7}}}

			var turns []uint64
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			l := Listener{
				Listen: func(_ context.Context, _ datapath.ListenPoint, report func(datapath.Announced)) error {
					for range c.frames {
						report(datapath.Announced{IP: ip, MAC: datapath.MAC(owner.MAC), Unsolicited: c.unsolicited, Arrived: time.Now()})
						time.Sleep(c.interval)
					}
					stop()
					return nil
				},
				Handle: func(_ context.Context, _ overlay.NetworkID, a Announcements) Owners {
					for _, taken := range a.Taken(network, []plan.Endpoint{owner}, nil, new(KnownTurns)) {
						owner.Taken, turns = taken, append(turns, taken[0].Turn)
					}
					return nil
				},
			}
			l.listenIn(ctx, "", datapath.ListenPoint{Addrs: allow.Addresses}, make(chan struct{}))

			if len(turns) < c.atLeast || len(turns) > c.atMost || len(turns) > 0 && turns[0]-start > uint64(batchDelay.Milliseconds()) {
				t.Errorf("%s: got the turns %v, want %d to %d, from %d", name, turns, c.atLeast, c.atMost, start)
			}
		})
	}
}
