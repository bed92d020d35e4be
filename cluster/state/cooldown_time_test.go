package state

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestCooldownFromTheFutureEnds(t *testing.T) {
	const now = 1000
	recent, future := netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3")
	v := View{networks: map[overlay.NetworkID]*network{"n": {cooling: []cooldown{
		{First: recent, Last: recent, Until: now + cooldownSeconds}, {First: future, Last: future, Until: 9000},
	}}}}
	for vip, want := range map[netip.Addr]int64{recent: now, future: 9000, future.Next(): now} {
		if got := v.CooldownTime("n", []netip.Addr{vip}, now); got != want {
			t.Errorf("CooldownTime(%s) = %d, want %d", vip, got, want)
		}
	}
}
