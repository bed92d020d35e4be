package sockdiag

import (
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// EachConnection calls fn for each TCP connection in a namespace that has completed its handshake.
func (s Sockets) EachConnection(ns datapath.NS, fn func(local, peer netip.AddrPort)) error {
	return s.Abort(ns, func(local, peer netip.AddrPort) bool {
		fn(local, peer)
		return false
	})
}

// Abort aborts those of the connections of EachConnection for which match reports true.
func (s Sockets) Abort(ns datapath.NS, match func(local, peer netip.AddrPort) bool) error {
	const states = liveStates &^ (1<<netlink.TCP_SYN_SENT | 1<<netlink.TCP_SYN_RECV)
	return s.destroyListed(ns, func(c *rawnl.Conn, family byte) (ids [][]byte, err error) {
		err = c.Dump(socketsOf(family, unix.IPPROTO_TCP, states, 0), func() { ids = nil }, func(m []byte) {
			if len(m) >= inetDiagMessage && match(endOf(family, m, false), endOf(family, m, true)) {
				ids = append(ids, slices.Clone(m[inetDiagID:][:inetDiagIDSize]))
			}
		})
		return ids, err
	})
}
