package conntrack

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// HalfClosedSeconds is how long conntrack keeps an idle TCP connection that one end has shut down
// for writing. The kernel's 60 s would lose a later reply, so this is its default for established
// connections. Unlike those, the entries are evicted when the table is full, and package tracked
// deletes the oldest when source ports run short.
const HalfClosedSeconds = 5 * 24 * 60 * 60

// abandonedAfter is the silence after which a connection no longer counts as open. The entry of a
// client that has vanished stays for five days.
const abandonedAfter = 5 * time.Minute

// OpenClients returns the client of each open TCP connection in the host's namespace for which match
// reports true.
func OpenClients(match func(Flow) bool) (clients []netip.Addr, err error) {
	c, err := netlink.Dial(unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	limits := tcpTimeouts{
		established:    readTimeout("established"),
		unacknowledged: readTimeout("unacknowledged"),
		closeWait:      readTimeout("close_wait"),
	}
	dump := netlink.Request(subsystem|nl.IPCTNL_MSG_CT_GET, 0, netlink.Netfilter(unix.AF_UNSPEC, 0))
	err = c.Dump(dump, func() { clients = nil }, func(m []byte) {
		f, ok := parseFlow(m)
		if ok && f.Frontend.Proto == "tcp" && match(f) && limits.isOpen(f.tcpState, f.ExpiresIn) {
			clients = append(clients, f.Source.Addr())
		}
	})
	if err != nil {
		return nil, fmt.Errorf("failed to list the host's conntrack entries: %w", err)
	}
	return clients, nil
}

// parseTCP returns the state of a TCP entry, and the time until it expires.
func parseTCP(m []byte) (state uint8, expiresIn time.Duration) {
	attrs := m[netlink.NetfilterSize:]
	info := netlink.Attribute(netlink.Attribute(attrs, nl.CTA_PROTOINFO), nl.CTA_PROTOINFO_TCP)
	if v := netlink.Attribute(info, nl.CTA_PROTOINFO_TCP_STATE); len(v) == 1 {
		state = v[0]
	}
	return state, time.Duration(netlink.BE32(netlink.Attribute(attrs, nl.CTA_TIMEOUT))) * time.Second
}

// tcpTimeouts are the lifetimes that a packet gives to a connection's entry.
type tcpTimeouts struct{ established, unacknowledged, closeWait time.Duration }

// readTimeout returns one of the kernel's TCP timeouts, or 0 if it is unknown.
func readTimeout(name string) time.Duration {
	text, _ := sysctl.Read("net/netfilter/nf_conntrack_tcp_timeout_" + name)
	seconds, _ := strconv.Atoi(strings.TrimSpace(text))
	return time.Duration(seconds) * time.Second
}

// isOpen reports whether a connection may still carry a request or its response. That includes one
// that only one side has closed.
func (t tcpTimeouts) isOpen(state uint8, expiresIn time.Duration) bool {
	switch state {
	case nl.TCP_CONNTRACK_FIN_WAIT:
		return true
	case nl.TCP_CONNTRACK_CLOSE_WAIT:
		hasShortTimeout := expiresIn <= max(t.unacknowledged, t.closeWait)
		return hasShortTimeout || HalfClosedSeconds*time.Second-expiresIn < abandonedAfter
	case nl.TCP_CONNTRACK_ESTABLISHED:
		isSending := expiresIn <= t.unacknowledged
		return isSending || t.established-expiresIn < abandonedAfter
	}
	return false
}
