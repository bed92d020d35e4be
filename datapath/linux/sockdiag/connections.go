package sockdiag

import (
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Connection is an established TCP connection, as seen from its local end.
type Connection struct {
	Local, Peer    netip.AddrPort
	Sent, Received uint64 // bytes acknowledged by the peer, and bytes received
}

// Offsets in struct tcp_info (linux/tcp.h).
const (
	bytesAcked    = 120
	bytesReceived = 128
	inetDiagExt   = 2 // offset of idiag_ext in struct inet_diag_req_v2
)

// Connections returns the established TCP connections in a namespace.
func (s Sockets) Connections(ns datapath.NS) (all []Connection, err error) {
	c, err := s.open(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		before := len(all)
		request := socketsOf(family, unix.IPPROTO_TCP, 1<<netlink.TCP_ESTABLISHED, 1<<(netlink.INET_DIAG_INFO-1))
		err := c.Dump(request, func() { all = all[:before] }, func(m []byte) {
			if len(m) < inetDiagMessage {
				return
			}
			info := rawnl.Attribute(m[inetDiagMessage:], netlink.INET_DIAG_INFO)
			if len(info) < bytesReceived+8 {
				return
			}
			all = append(all, Connection{
				Local:    endOf(family, m, false),
				Peer:     endOf(family, m, true),
				Sent:     binary.NativeEndian.Uint64(info[bytesAcked:]),
				Received: binary.NativeEndian.Uint64(info[bytesReceived:]),
			})
		})
		if err != nil {
			return nil, fmt.Errorf("failed to list connections in %s: %w", s.resolver.Path(ns), err)
		}
	}
	return all, nil
}

// endOf returns the local or, if remote is set, the remote address in a struct inet_diag_msg.
func endOf(family byte, m []byte, remote bool) netip.AddrPort {
	port, at := m[inetDiagID:], m[inetDiagID+4:]
	if remote {
		port, at = port[2:], at[16:]
	}

	size := 16
	if family == unix.AF_INET {
		size = 4
	}
	a, _ := netip.AddrFromSlice(at[:size])
	return netip.AddrPortFrom(a.Unmap(), binary.BigEndian.Uint16(port))
}
