// Package sockdiag lists and closes the connections in a network namespace with sock_diag(7).
package sockdiag

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// busyStates is the set of TCP states (net/tcp_states.h) in which a connection may still have data
// to deliver. It includes closing states in which sent data is not yet acknowledged.
const busyStates = 1<<netlink.TCP_ESTABLISHED | 1<<netlink.TCP_SYN_RECV | 1<<netlink.TCP_FIN_WAIT1 |
	1<<netlink.TCP_CLOSE_WAIT | 1<<netlink.TCP_LAST_ACK | 1<<netlink.TCP_CLOSING

// Constants from linux/inet_diag.h.
const (
	inetDiagBytecode = 1
	inetDiagSource   = 7  // INET_DIAG_BC_S_COND
	inetDiagRequest  = 56 // size of struct inet_diag_req_v2
	inetDiagUnread   = 56 // offset of idiag_rqueue in struct inet_diag_msg
)

// Sockets inspects the sockets in a host's namespaces. It is safe for concurrent use.
type Sockets struct{ resolver netns.Resolver }

// New returns the Sockets of a host.
func New(resolver netns.Resolver) Sockets { return Sockets{resolver} }

// Connected reports whether a namespace has an active TCP connection whose local address is one of
// ips, or a UDP socket with unread packets.
func (s Sockets) Connected(ns datapath.NS, ips []netip.Addr) (connected bool, err error) {
	if len(ips) == 0 {
		return false, nil
	}
	c, err := s.open(ns)
	if err != nil {
		return false, err
	}
	defer c.Close()

	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		found, err := hasUnread(c, family)
		if err != nil {
			return false, fmt.Errorf("failed to check for unread packets in %s: %w", s.resolver.Path(ns), err)
		}
		if found {
			return true, nil
		}

		for _, ip := range ips {
			// An IPv6 socket may carry an IPv4 connection, but not the reverse.
			if ip.Is6() && family == unix.AF_INET {
				continue
			}
			if connected, err = hasConnection(c, family, ip); err != nil {
				return false, fmt.Errorf("failed to list the connections of %s in %s: %w", ip,
					s.resolver.Path(ns), err)
			}
			if connected {
				return true, nil
			}
		}
	}
	return false, nil
}

// open opens a sock_diag socket in a namespace.
func (s Sockets) open(ns datapath.NS) (c *rawnl.Conn, err error) {
	err = s.resolver.Visit(ns, func() (err error) {
		c, err = rawnl.Dial(unix.NETLINK_INET_DIAG)
		return err
	})
	return c, err
}

// socketsOf returns a request for the sockets of a protocol in the given states. extensions is the
// bit mask of additional attributes to report (idiag_ext).
func socketsOf(family, protocol uint8, states uint32, extensions uint8) *rawnl.Message {
	body := make([]byte, inetDiagRequest)
	body[0], body[1], body[inetDiagExt] = family, protocol, extensions
	binary.NativeEndian.PutUint32(body[4:], states)
	return rawnl.Request(nl.SOCK_DIAG_BY_FAMILY, 0, body)
}

// hasUnread reports whether any UDP socket has unread packets. It does not filter by address,
// because most UDP sockets are bound to the wildcard.
func hasUnread(c *rawnl.Conn, family uint8) (found bool, err error) {
	const anyState = 1<<32 - 1
	err = c.Dump(socketsOf(family, unix.IPPROTO_UDP, anyState, 0), func() {}, func(m []byte) {
		found = found || len(m) >= inetDiagUnread+4 && rawnl.U32(m[inetDiagUnread:]) > 0
	})
	if errors.Is(err, unix.ENOENT) { // the kernel lacks udp_diag
		return false, nil
	}
	return found, err
}

// hasConnection reports whether an active TCP connection has the local address ip. If so, c can
// only be closed.
func hasConnection(c *rawnl.Conn, family uint8, ip netip.Addr) (bool, error) {
	request := socketsOf(family, unix.IPPROTO_TCP, busyStates, 0).Bytes(inetDiagBytecode, localAddrFilter(ip))
	return c.Any(request)
}

// localAddrFilter returns inet_diag bytecode that selects sockets with the local address ip. It is
// a struct inet_diag_bc_op followed by a struct inet_diag_hostcond.
func localAddrFilter(ip netip.Addr) []byte {
	family := uint8(unix.AF_INET)
	if ip.Is6() {
		family = unix.AF_INET6
	}
	const anyPort = 0xffffffff
	size := 12 + ip.BitLen()/8

	// On a match, jump to the end of the program, which accepts the socket.
	b := []byte{inetDiagSource, uint8(size)}
	b = binary.NativeEndian.AppendUint16(b, uint16(size+4)) // otherwise jump past it to reject
	b = append(b, family, uint8(ip.BitLen()), 0, 0)         // full prefix length
	b = binary.NativeEndian.AppendUint32(b, uint32(anyPort))
	return append(b, ip.AsSlice()...)
}
