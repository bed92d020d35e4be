package capacity

import (
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath/hostinfo"
)

func TestOnlyRecentNATFailuresCount(t *testing.T) {
	var history NATHistory
	for _, c := range []struct {
		minute        int64
		counter, want uint64
	}{
		{0, 500, 0}, // from before the daemon's start
		{1, 530, 30},
		{2, 530, 30},
		{600, 540, 40},
		{601, 540, 40},
		{610, 540, 0},
		{611, 7, 7}, // a new namespace
	} {
		tables := []Conntrack{{ConntrackTable: hostinfo.ConntrackTable{InsertFailed: c.counter}}}
		var got uint64
		for _, f := range history.Observe(time.Unix(60*c.minute, 0), tables) {
			got += f.Packets
		}
		if got != c.want {
			t.Errorf("minute %d: got %d failures, want %d", c.minute, got, c.want)
		}
	}
}
