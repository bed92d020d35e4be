package sockdiag

import (
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Socket is a TCP connection. It differs from a later one with the same ends.
type Socket struct {
	Local, Peer netip.AddrPort
	cookie      [8]byte
}

func parseSocket(family byte, m []byte) Socket {
	const cookieAt = inetDiagID + inetDiagIDSize - 8
	return Socket{Local: endOf(family, m, false), Peer: endOf(family, m, true), cookie: [8]byte(m[cookieAt:])}
}

// States is a set of TCP states.
type States uint32

const (
	// Synchronized connections have completed their handshakes.
	Synchronized States = liveStates &^ (1<<netlink.TCP_SYN_SENT | 1<<netlink.TCP_SYN_RECV)
	// WithoutFIN are those of them whose peer may send more.
	WithoutFIN States = 1<<netlink.TCP_ESTABLISHED | 1<<netlink.TCP_FIN_WAIT1 | 1<<netlink.TCP_FIN_WAIT2
)

// InStates returns the TCP connections in a namespace that have one of the states.
func (s Sockets) InStates(ns datapath.NS, states States) (map[Socket]bool, error) {
	all := map[Socket]bool{}
	err := s.Abort(ns, states, func(socket Socket) bool {
		all[socket] = true
		return false
	})
	return all, err
}

// Abort aborts those of the connections of InStates for which match reports true.
func (s Sockets) Abort(ns datapath.NS, states States, match func(Socket) bool) error {
	return s.destroyListed(ns, func(c *rawnl.Conn, family byte) (ids [][]byte, err error) {
		err = c.Dump(socketsOf(family, unix.IPPROTO_TCP, uint32(states), 0), func() { ids = nil }, func(m []byte) {
			if len(m) >= inetDiagMessage && match(parseSocket(family, m)) {
				ids = append(ids, slices.Clone(m[inetDiagID:][:inetDiagIDSize]))
			}
		})
		return ids, err
	})
}
