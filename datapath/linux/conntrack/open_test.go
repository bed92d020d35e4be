package conntrack

import (
	"testing"
	"time"

	"github.com/vishvananda/netlink/nl"
)

func TestIsOpen(t *testing.T) {
	limits := tcpTimeouts{established: 120 * time.Hour, unacknowledged: 5 * time.Minute}
	for name, tc := range map[string]struct {
		state     uint8
		expiresIn time.Duration
		want      bool
	}{
		"idle for a minute": {nl.TCP_CONNTRACK_ESTABLISHED, limits.established - time.Minute, true},
		"idle for an hour":  {nl.TCP_CONNTRACK_ESTABLISHED, limits.established - time.Hour, false},
		"sending":           {nl.TCP_CONNTRACK_ESTABLISHED, limits.unacknowledged, true},
		"half closed":       {nl.TCP_CONNTRACK_CLOSE_WAIT, time.Minute, true},
		"half closed, 1m":   {nl.TCP_CONNTRACK_CLOSE_WAIT, HalfClosedSeconds*time.Second - time.Minute, true},
		"half closed, 1h":   {nl.TCP_CONNTRACK_CLOSE_WAIT, HalfClosedSeconds*time.Second - time.Hour, false},
		"closed":            {nl.TCP_CONNTRACK_TIME_WAIT, time.Minute, false},
		"port scan":         {nl.TCP_CONNTRACK_SYN_RECV, time.Minute, false},
	} {
		if got := limits.isOpen(tc.state, tc.expiresIn); got != tc.want {
			t.Errorf("%s: isOpen = %v, want %v", name, got, tc.want)
		}
	}
}
