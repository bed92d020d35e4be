package sockdiag

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Accepted is an open TCP connection to a port on which its namespace listens.
type Accepted struct {
	Local, Peer netip.AddrPort
	Quiet       time.Duration // since it last carried data
	Unfinished  bool          // data is queued, or the peer was the last to send any
}

// Offsets in struct tcp_info, of ages in milliseconds.
const (
	lastDataSent     = 44
	lastDataReceived = 52
)

// Accepted returns the connections that a namespace has accepted at one of the addresses from others.
func (s Sockets) Accepted(ns datapath.NS, ips []netip.Addr) (all []Accepted, err error) {
	listening, err := s.ServerPorts(ns)
	if err != nil || len(listening) == 0 { // a listing walks the sockets of all namespaces
		return nil, err
	}
	c, err := s.open(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		before := len(all)
		request := socketsOf(family, unix.IPPROTO_TCP, busyStates, 1<<(netlink.INET_DIAG_INFO-1))
		err := c.Dump(request, func() { all = all[:before] }, func(m []byte) {
			if len(m) < inetDiagMessage {
				return
			}
			conn := parseAccepted(family, m)
			isInbound := listening[conn.Local.Port()] && slices.Contains(ips, conn.Local.Addr())
			// A server may never close its end of a connection that it has answered and the client has left.
			isOver := m[1] == netlink.TCP_CLOSE_WAIT && !conn.Unfinished
			if isInbound && !isOver && !slices.Contains(ips, conn.Peer.Addr()) {
				all = append(all, conn)
			}
		})
		if err != nil {
			return nil, fmt.Errorf("failed to list connections in %s: %w", s.resolver.Path(ns), err)
		}
	}
	return all, nil
}

func parseAccepted(family byte, m []byte) Accepted {
	conn := Accepted{Local: endOf(family, m, false), Peer: endOf(family, m, true), Unfinished: true}
	info := rawnl.Attribute(m[inetDiagMessage:], netlink.INET_DIAG_INFO)
	if len(info) < lastDataReceived+4 { // its handshake is not complete
		return conn
	}

	unread := int(rawnl.U32(m[inetDiagUnread:]))
	if m[1] == netlink.TCP_CLOSE_WAIT {
		unread-- // the FIN
	}
	sent, received := rawnl.U32(info[lastDataSent:]), rawnl.U32(info[lastDataReceived:])
	conn.Quiet = time.Duration(min(sent, received)) * time.Millisecond
	conn.Unfinished = unread > 0 || rawnl.U32(m[inetDiagUnacked:]) > 0 || received < sent || isUnanswered(info)
	return conn
}

// Offsets in struct tcp_info, of the numbers of segments with data.
const (
	dataSegmentsIn  = 152
	dataSegmentsOut = 156
)

// isUnanswered reports whether only the peer has sent data. The ages cannot show that for a request that
// arrives in the same clock tick as the handshake.
func isUnanswered(info []byte) bool {
	return len(info) >= dataSegmentsOut+4 && rawnl.U32(info[dataSegmentsIn:]) > 0 && rawnl.U32(info[dataSegmentsOut:]) == 0
}

// ListenersIn is like Listeners for all ports of "tcp" or "udp" in a namespace.
func (s Sockets) ListenersIn(ns datapath.NS, proto string) (all []datapath.Listener, err error) {
	err = s.resolver.Do(ns, func() (err error) {
		all, err = Listeners(proto, 1, 65535)
		return err
	})
	return all, err
}
