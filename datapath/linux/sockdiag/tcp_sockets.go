package sockdiag

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// maxListed limits the sockets of one address family that TCPSockets reads.
const maxListed = 2048

const (
	// unfinishedStates are those of listeners, and of connections that are not only waiting to be forgotten.
	unfinishedStates = stateListen | 1<<netlink.TCP_SYN_SENT | busyStates&^(1<<netlink.TCP_SYN_RECV)
	finishedStates   = 1<<netlink.TCP_FIN_WAIT2 | 1<<netlink.TCP_TIME_WAIT
)

// TCPSockets returns the TCP sockets of a namespace whose peers are not loopback addresses. If there are
// thousands, it returns only some, and none of connections that have finished.
func (s Sockets) TCPSockets(ns datapath.NS) ([]datapath.TCPSocket, error) {
	all := socketListing{listeners: map[uint16][]datapath.Listener{}}
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		before := len(all.sockets)
		for _, states := range []uint32{unfinishedStates | finishedStates, unfinishedStates} {
			all.sockets = all.sockets[:before]
			isComplete, err := s.list(ns, family, states, all.add)
			if err != nil {
				return nil, fmt.Errorf("failed to list connections in %s: %w", s.resolver.Path(ns), err)
			}
			if isComplete {
				break
			}
		}
	}

	for i, socket := range all.sockets {
		accepts := func(l datapath.Listener) bool { return l.Accepts(socket.Local.Addr()) }
		all.sockets[i].IsInbound = socket.State != datapath.Connecting && slices.ContainsFunc(all.listeners[socket.Local.Port()], accepts)
	}
	return all.sockets, nil
}

// list passes the first maxListed sockets to add. The kernel sends the listeners first.
func (s Sockets) list(ns datapath.NS, family byte, states uint32, add func([]byte)) (isComplete bool, err error) {
	c, err := s.open(ns)
	if err != nil {
		return false, err
	}
	defer c.Close()

	request := socketsOf(family, unix.IPPROTO_TCP, states, 1<<(netlink.INET_DIAG_INFO-1))
	return c.DumpSome(request.Bytes(inetDiagBytecode, withoutLoopbackPeers()), maxListed, add)
}

// withoutLoopbackPeers returns inet_diag bytecode that rejects sockets with a loopback peer. Each
// comparison is followed by a jump past the end of the program, which it skips unless it matches.
func withoutLoopbackPeers() (b []byte) {
	const jump, destination, anyPort = 1, 8, 0xffffffff // INET_DIAG_BC_JMP, INET_DIAG_BC_D_COND
	for _, p := range []netip.Prefix{netip.MustParsePrefix("::1/128"), netip.MustParsePrefix("127.0.0.0/8")} {
		family, size := uint8(unix.AF_INET6), 12+p.Addr().BitLen()/8
		if p.Addr().Is4() { // it also matches IPv4-mapped addresses
			family = unix.AF_INET
		}

		test := binary.NativeEndian.AppendUint16([]byte{destination, uint8(size)}, uint16(size+4))
		test = binary.NativeEndian.AppendUint32(append(test, family, uint8(p.Bits()), 0, 0), anyPort)
		test = append(test, p.Addr().AsSlice()...)
		test = binary.NativeEndian.AppendUint16(append(test, jump, 4), uint16(len(b)+8))
		b = append(test, b...)
	}
	return b
}

// socketListing collects the messages of a dump.
type socketListing struct {
	sockets   []datapath.TCPSocket
	listeners map[uint16][]datapath.Listener // by port
}

func (l *socketListing) add(m []byte) {
	const stateAt, timerAt, retransmitsAt, retransmitTimer = 1, 2, 3, 1 // in struct inet_diag_msg
	if len(m) < inetDiagMessage {
		return
	}
	family, state := m[0], m[stateAt]
	s := datapath.TCPSocket{Local: endOf(family, m, false), Peer: endOf(family, m, true), State: datapath.Closing}
	s.Unread = int(rawnl.U32(m[inetDiagUnread:]))
	if m[timerAt] == retransmitTimer { // otherwise the field counts probes
		s.Retransmits = int(m[retransmitsAt])
	}

	switch state {
	case netlink.TCP_LISTEN:
		l.listeners[s.Local.Port()] = append(l.listeners[s.Local.Port()], parseListener(m))
		return
	case netlink.TCP_SYN_SENT:
		s.State = datapath.Connecting
	case netlink.TCP_ESTABLISHED:
		s.State = datapath.Open
	case netlink.TCP_CLOSE_WAIT, netlink.TCP_LAST_ACK, netlink.TCP_CLOSING:
		s.Unread = max(s.Unread-1, 0) // the peer's FIN
	}

	const dataSegmentsOut = 156 // in struct tcp_info
	if info := rawnl.Attribute(m[inetDiagMessage:], netlink.INET_DIAG_INFO); len(info) >= dataSegmentsOut+4 {
		s.SinceSent = time.Duration(rawnl.U32(info[lastDataSent:])) * time.Millisecond
		s.SinceReceived = time.Duration(rawnl.U32(info[lastDataReceived:])) * time.Millisecond
		s.HasSent = rawnl.U32(info[dataSegmentsOut:]) > 0
	}
	l.sockets = append(l.sockets, s)
}
