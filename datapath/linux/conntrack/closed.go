package conntrack

import (
	"strconv"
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

// InheritedTimeouts returns the timeouts that a network's namespace takes from the calling thread's.
func InheritedTimeouts() (settings []sysctl.Setting) {
	// No connection idles in these states, so a short value cuts none off.
	for _, name := range []string{
		"tcp_timeout_fin_wait", "tcp_timeout_last_ack", "tcp_timeout_time_wait", "tcp_timeout_close", "sctp_timeout_closed",
	} {
		path := "net/netfilter/nf_conntrack_" + name
		if value, err := sysctl.Read(path); err == nil {
			settings = append(settings, sysctl.Setting(path+"="+value))
		}
	}

	// A UDP flow's entry on the host is deleted by way of the namespace's, so it must not outlive that.
	for _, timeout := range []struct {
		name          string
		kernelDefault int
	}{{"udp_timeout", 30}, {"udp_timeout_stream", 120}} {
		path := "net/netfilter/nf_conntrack_" + timeout.name
		if seconds, err := readNumber(path); err == nil {
			settings = append(settings, sysctl.Setting(path+"="+strconv.Itoa(max(seconds, timeout.kernelDefault))))
		}
	}
	return settings
}
