package conntrack

import (
	"time"

	"github.com/vishvananda/netlink/nl"

	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// IsClosed reports whether both ends have closed a TCP connection.
func (f Flow) IsClosed() bool { return f.tcpState == nl.TCP_CONNTRACK_TIME_WAIT }

// IsKeptHalfClosed reports whether HalfClosedSeconds applies to the flow. It does not while data is
// unacknowledged, so a short timeout is no sign of age.
func (f Flow) IsKeptHalfClosed() bool {
	return f.tcpState == nl.TCP_CONNTRACK_CLOSE_WAIT && f.ExpiresIn > time.Hour
}

// ClosedTimeouts returns the timeouts of closing and closed connections in the calling thread's
// namespace. No connection idles in those states, so a short value cuts none off.
func ClosedTimeouts() (settings []sysctl.Setting) {
	for _, name := range []string{
		"tcp_timeout_fin_wait", "tcp_timeout_last_ack", "tcp_timeout_time_wait", "tcp_timeout_close", "sctp_timeout_closed",
	} {
		path := "net/netfilter/nf_conntrack_" + name
		if value, err := sysctl.Read(path); err == nil {
			settings = append(settings, sysctl.Setting(path+"="+value))
		}
	}
	return settings
}
