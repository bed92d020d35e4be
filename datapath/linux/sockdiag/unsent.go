package sockdiag

import (
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Offsets in struct inet_diag_msg.
const (
	inetDiagUnacked     = 60 // idiag_wqueue, in which a FIN counts as one byte
	inetDiagSocketInode = 68 // idiag_inode, which is 0 once the process has closed the socket
)

// Unsent returns the number of bytes that closed TCP connections with one of the local addresses have
// yet to deliver. It returns 0 if a process still has such a connection open.
func (s Sockets) Unsent(ns datapath.NS, ips []netip.Addr) (bytes int, err error) {
	c, err := s.open(ns)
	if err != nil {
		return 0, err
	}
	defer c.Close()

	anyOpen := false
	count := func(m []byte) {
		anyOpen = anyOpen || rawnl.U32(m[inetDiagSocketInode:]) != 0
		bytes += max(0, int(rawnl.U32(m[inetDiagUnacked:]))-1)
	}
	if err := eachBusy(c, ips, count); err != nil {
		return 0, fmt.Errorf("failed to list the connections of %s in %s: %w", ips, s.resolver.Path(ns), err)
	}

	if anyOpen {
		return 0, nil
	}
	return bytes, nil
}

// eachBusy calls fn with the struct inet_diag_msg of each connection in busyStates on the local addresses.
func eachBusy(c *rawnl.Conn, ips []netip.Addr, fn func(m []byte)) error {
	for _, ip := range ips {
		families := []uint8{unix.AF_INET6} // an IPv6 socket may carry an IPv4 connection
		if ip.Is4() {
			families = append(families, unix.AF_INET)
		}
		for _, family := range families {
			request := socketsOf(family, unix.IPPROTO_TCP, busyStates, 0).Bytes(inetDiagBytecode, localAddrFilter(ip))
			err := c.Dump(request, func() {}, func(m []byte) {
				if len(m) >= inetDiagMessage {
					fn(m)
				}
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}
