package sockdiag

import (
	"encoding/binary"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Connection is a TCP connection that stands, as the end in a namespace sees it.
type Connection struct {
	Local, Peer    netip.AddrPort
	Sent, Received uint64 // bytes that were acknowledged, and that came
}

// What an answer says of a connection: struct tcp_info of linux/tcp.h.
const (
	inetDiagInfo  = 2
	askInfo       = 1 << (inetDiagInfo - 1)
	bytesAcked    = 120
	bytesReceived = 128
	inetDiagExt   = 2 // where struct inet_diag_req_v2 has what is asked for beside the sockets
)

// Connections lists the TCP connections of a namespace that are established.
func (s Sockets) Connections(ns datapath.NS) (all []Connection, err error) {
	c, err := s.open(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		before := len(all)
		const established = 1 << 1
		m := socketsOf(family, unix.IPPROTO_TCP, established, askInfo)
		err := c.Dump(m, func() { all = all[:before] }, func(m []byte) {
			if len(m) < inetDiagMessage {
				return
			}
			info := netlink.Attribute(m[inetDiagMessage:], inetDiagInfo)
			if len(info) < bytesReceived+8 {
				return
			}
			all = append(all, Connection{
				Local: endOf(family, m, false), Peer: endOf(family, m, true),
				Sent:     binary.NativeEndian.Uint64(info[bytesAcked:]),
				Received: binary.NativeEndian.Uint64(info[bytesReceived:]),
			})
		})
		if err != nil {
			return nil, fmt.Errorf("list the connections in %s: %w", s.places.Path(ns), err)
		}
	}
	return all, nil
}

// endOf is one of the two ends that struct inet_diag_sockid has.
func endOf(family byte, m []byte, far bool) netip.AddrPort {
	port, at := m[inetDiagID:], m[inetDiagID+4:]
	if far {
		port, at = port[2:], at[16:]
	}
	size := 16
	if family == unix.AF_INET {
		size = 4
	}
	a, _ := netip.AddrFromSlice(at[:size])
	return netip.AddrPortFrom(a.Unmap(), binary.BigEndian.Uint16(port))
}
