package sockdiag

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Constants from linux/inet_diag.h and net/tcp_states.h.
const (
	inetDiagPortAtLeast = 2  // INET_DIAG_BC_S_GE
	inetDiagPortAtMost  = 3  // INET_DIAG_BC_S_LE
	inetDiagIPv6Only    = 11 // INET_DIAG_SKV6ONLY

	stateUnconnected = 1 << 7 // TCP_CLOSE, which UDP uses too
	stateListen      = 1 << 10
)

// Listeners returns the sockets that listen for "tcp" or "udp" on a port from first to last in the
// calling thread's namespace. The kernel keeps TCP listeners in a table of their own, so the number
// of connections does not affect the cost.
func Listeners(proto string, first, last uint16) (all []datapath.Listener, err error) {
	c, err := netlink.Dial(unix.NETLINK_INET_DIAG)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	protocol, states := uint8(unix.IPPROTO_TCP), uint32(stateListen)
	if proto == "udp" {
		protocol, states = unix.IPPROTO_UDP, stateUnconnected
	}

	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		before := len(all)
		request := socketsOf(family, protocol, states, 0).Bytes(inetDiagBytecode, localPortFilter(first, last))
		err := c.Dump(request, func() { all = all[:before] }, func(m []byte) {
			if len(m) >= inetDiagMessage {
				all = append(all, parseListener(m))
			}
		})
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

func parseListener(m []byte) datapath.Listener {
	at, option := endOf(m[0], m, false), netlink.Attribute(m[inetDiagMessage:], inetDiagIPv6Only)
	return datapath.Listener{AddrPort: at, IsIPv6Only: at.Addr() == netip.IPv6Unspecified() && len(option) > 0 && option[0] != 0}
}

// localPortFilter returns inet_diag bytecode that selects sockets with a local port from first to
// last. Each comparison is a struct inet_diag_bc_op, followed by another that holds the port. A
// jump past the end of the program rejects the socket.
func localPortFilter(first, last uint16) (b []byte) {
	const size = 8
	compare := func(op uint8, port, remaining uint16) {
		b = binary.NativeEndian.AppendUint16(append(b, op, size), remaining+4)
		b = binary.NativeEndian.AppendUint16(append(b, 0, 0), port)
	}
	compare(inetDiagPortAtLeast, first, 2*size)
	compare(inetDiagPortAtMost, last, size)
	return b
}
