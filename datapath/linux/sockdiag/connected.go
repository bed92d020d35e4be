// Package sockdiag asks for the connections in a namespace, and ends some of them, by sock_diag(7).
package sockdiag

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// States of TCP (net/tcp_states.h) in which a connection may still carry what one of its ends waits
// for: also those in which what was sent before the end is not acknowledged yet.
const busyStates = 1<<1 | // established
	1<<3 | // a SYN was answered
	1<<4 | // closed here, and not all was acknowledged
	1<<8 | // closed by the other side alone
	1<<9 | // closed by both, and not all was acknowledged
	1<<11 // the same, closed at the same time

// What sock_diag(7) has for the sockets of the internet families (linux/inet_diag.h).
const (
	sockDiagByFamily = 20
	inetDiagBytecode = 1
	inetDiagSource   = 7  // INET_DIAG_BC_S_COND
	inetDiagRequest  = 56 // bytes of struct inet_diag_req_v2
	inetDiagUnread   = 56 // where struct inet_diag_msg has the bytes that wait to be read
)

// Sockets are those of the namespaces of a host. Any goroutine may call its methods.
type Sockets struct{ places netns.Places }

// New is for a host.
func New(places netns.Places) Sockets { return Sockets{places} }

// Connected says whether a TCP connection stands in a namespace that has one of the addresses at
// its end there, or a UDP packet waits there to be read.
func (s Sockets) Connected(ns datapath.NS, ips []netip.Addr) (is bool, err error) {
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
			return false, fmt.Errorf("look for unread packets in %s: %w", s.places.Path(ns), err)
		}
		is = is || found
		for _, ip := range ips {
			// a socket of IPv6 may have an IPv4 connection
			if is || ip.Is6() && family == unix.AF_INET {
				continue
			}
			if is, err = hasConnection(c, family, ip); err != nil {
				return false, fmt.Errorf("look for connections of %s in %s: %w", ip,
					s.places.Path(ns), err)
			}
		}
	}
	return is, nil
}

// open opens sock_diag of a namespace.
func (s Sockets) open(ns datapath.NS) (c *netlink.Conn, err error) {
	err = s.places.Do(ns, func() (err error) {
		c, err = netlink.Dial(unix.NETLINK_INET_DIAG)
		return err
	})
	return c, err
}

// socketsOf asks for the sockets of a protocol that are in some states, and for more of each: bits
// by the numbers of attributes.
func socketsOf(family, protocol uint8, states uint32, more uint8) *netlink.Message {
	body := make([]byte, inetDiagRequest)
	body[0], body[1], body[inetDiagExt] = family, protocol, more
	binary.NativeEndian.PutUint32(body[4:], states)
	return netlink.Request(sockDiagByFamily, 0, body)
}

// hasUnread says whether a socket of UDP has something to be read. Most are bound to no address.
func hasUnread(c *netlink.Conn, family uint8) (is bool, err error) {
	const anyState = 1<<32 - 1
	err = c.Dump(socketsOf(family, unix.IPPROTO_UDP, anyState, 0), func() {}, func(m []byte) {
		is = is || len(m) >= inetDiagUnread+4 && netlink.U32(m[inetDiagUnread:]) > 0
	})
	if errors.Is(err, unix.ENOENT) { // this kernel can't tell
		return false, nil
	}
	return is, err
}

// hasConnection says whether a connection has the address at its end here: the kernel picks those.
func hasConnection(c *netlink.Conn, family uint8, ip netip.Addr) (is bool, err error) {
	all := socketsOf(family, unix.IPPROTO_TCP, busyStates, 0).Bytes(inetDiagBytecode, ofAddress(ip))
	err = c.Dump(all, func() {}, func([]byte) { is = true })
	return is, err
}

// ofAddress is a program of one instruction for the kernel, which picks sockets with the address at
// their own end: struct inet_diag_bc_op and inet_diag_hostcond.
func ofAddress(ip netip.Addr) []byte {
	family := uint8(unix.AF_INET)
	if ip.Is6() {
		family = unix.AF_INET6
	}
	const anyPort = 0xffffffff
	size := 12 + ip.BitLen()/8
	// with the address, go on behind it: the end
	b := []byte{inetDiagSource, uint8(size)}
	b = binary.NativeEndian.AppendUint16(b, uint16(size+4))  // else go further: no
	b = append(b, family, uint8(ip.BitLen()), 0, 0)          // the whole address
	b = binary.NativeEndian.AppendUint32(b, uint32(anyPort)) // at any port
	return append(b, ip.AsSlice()...)
}
