//go:build linux

package daemon

import (
	"net/netip"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func TestPublishInterval(t *testing.T) {
	old, other := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	last := overlay.NodeRecord{Addrs: []netip.Addr{old}}
	for _, tt := range []struct {
		name string
		next overlay.NodeRecord
		want time.Duration
	}{
		{"a changed address", overlay.NodeRecord{Addrs: []netip.Addr{other}}, 0},
		{"an added address", overlay.NodeRecord{Addrs: []netip.Addr{old, other}}, 0},
		{"a lost address", overlay.NodeRecord{}, routesInterval},
		{"another MTU", overlay.NodeRecord{Addrs: last.Addrs, MTU: 1400}, 0},
		{"another fast path status", overlay.NodeRecord{Addrs: last.Addrs, FastPath: "on"}, 5 * fastPathIntervalPerNode},
	} {
		if got := publishInterval(last, tt.next, 5); got != tt.want {
			t.Errorf("a record with %s waits %v, want %v", tt.name, got, tt.want)
		}
	}
}
