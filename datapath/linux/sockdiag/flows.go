package sockdiag

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// EachFlow calls fn for each TCP or UDP socket in a namespace that has a peer.
func (s Sockets) EachFlow(ns datapath.NS, fn func(proto uint8, local, peer netip.AddrPort)) error {
	c, err := s.open(ns)
	if err != nil {
		return err
	}
	defer c.Close()

	const states = busyStates | 1<<netlink.TCP_SYN_SENT | 1<<netlink.TCP_FIN_WAIT2
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		for _, proto := range []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
			err := c.Dump(socketsOf(family, proto, states, 0), func() {}, func(m []byte) {
				if len(m) >= inetDiagMessage {
					fn(proto, endOf(family, m, false), endOf(family, m, true))
				}
			})
			if err != nil && !errors.Is(err, unix.ENOENT) { // the kernel may lack udp_diag
				return fmt.Errorf("failed to list connections in %s: %w", s.resolver.Path(ns), err)
			}
		}
	}
	return nil
}
