package tracked

import (
	"net/netip"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

func TestExcess(t *testing.T) {
	for usage, want := range map[Usage]int{
		{InUse: 48000, HalfClosed: 48000}: 0,
		{InUse: 50320, HalfClosed: 50000}: 10000,
		{InUse: 64000, HalfClosed: 5032}:  1000,
		{InUse: 64000, HalfClosed: 100}:   0,
	} {
		if got := usage.excess(ordinaryPorts); got != want {
			t.Errorf("%+v: got %d, want %d", usage, got, want)
		}
	}
}

func TestEvictions(t *testing.T) {
	for name, tt := range map[string]struct {
		count, step, excess int
		idle                time.Duration
		want                int
		pending             bool
	}{
		"short range":      {count: 6400, step: 1, idle: time.Hour},
		"range with gaps":  {count: 12800, step: 2, idle: time.Hour},
		"crowded range":    {count: 12800, step: 1, idle: time.Hour, want: 3200},
		"recently crowded": {count: 12800, step: 1, pending: true},
		"recent excess":    {count: 12800, step: 2, excess: 7, want: 7},
	} {
		var all []holder
		for i := range tt.count {
			all = append(all, holder{evictable: true, Flow: conntrack.Flow{
				ReplyDest: netip.AddrPortFrom(netip.Addr{}, uint16(32768+i*tt.step)),
				ExpiresIn: conntrack.HalfClosedSeconds*time.Second - tt.idle,
			}})
		}
		if got, pending := evictions(all, tt.excess); len(got) != tt.want || pending != tt.pending {
			t.Errorf("%s: got %d, %t; want %d, %t", name, len(got), pending, tt.want, tt.pending)
		}
	}
}

func TestNeedsScan(t *testing.T) {
	now := time.Now()
	for name, tt := range map[string]struct {
		table
		want bool
	}{
		"nearly empty":       {table{entries: 100}, false},
		"too small":          {table{entries: 20000, scanned: now.Add(-largeTableRescan)}, false},
		"within headroom":    {table{entries: 90000, fewest: 80000, headroom: 20000, scanned: now}, false},
		"beyond headroom":    {table{entries: 90000, fewest: 80000, headroom: 8000, scanned: now}, true},
		"full and steady":    {table{entries: 60000, fewest: 60000, headroom: -9000, scanned: now}, false},
		"steady for a while": {table{entries: 60000, fewest: 60000, scanned: now.Add(-largeTableRescan)}, true},
	} {
		if got := tt.needsScan(now); got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestParseRejections(t *testing.T) {
	for netstat, want := range map[string]int{
		"TcpExt: TW PAWSEstab PAWSTimewait\nTcpExt: 1 2 3\n": 3,
		"TcpExt: TW PAWSEstab\nTcpExt: 1 2\n":                2,
		"":                                                   0,
	} {
		if got := parseRejections(netstat); got != want {
			t.Errorf("%q: got %d, want %d", netstat, got, want)
		}
	}
}
