package sockdiag

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Cookie names a namespace as no other is named, or was, since the host runs.
func (s Sockets) Cookie(ns datapath.NS) (id uint64, err error) {
	err = s.places.Do(ns, func() error {
		fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		id, err = unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE)
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("tell the namespace %s from others: %w", ns, err)
	}
	return id, nil
}

// More of sock_diag(7): linux/sock_diag.h and linux/inet_diag.h.
const (
	sockDestroy = 21

	inetDiagStorages = 2  // of a request
	inetDiagStorage  = 20 // of an answer
	storageOfMap     = 1  // SK_DIAG_BPF_STORAGE_REQ_MAP_FD
	storageValue     = 3  // SK_DIAG_BPF_STORAGE_MAP_VALUE
	inetDiagID       = 4  // where struct inet_diag_msg has the socket's name, and
	inetDiagIDSize   = 48 // its bytes; the other end is in it
	inetDiagMessage  = 72 // bytes of struct inet_diag_msg

	liveStates = busyStates | 1<<2 | 1<<5 // also those that still connect, or have only closed here
)

// EndConnections ends those TCP connections of a namespace that ends picks. It is asked about those
// of whose sockets a map of eBPF has something, with that, and with the other end.
func (s Sockets) EndConnections(
	ns datapath.NS, sockets int, ends func(value []byte, peer netip.AddrPort) bool,
) error {
	c, err := s.open(ns)
	if err != nil {
		return err
	}
	defer c.Close()
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		var old [][]byte
		all := socketsOf(family, unix.IPPROTO_TCP, liveStates, 0)
		all.Nest(inetDiagStorages|unix.NLA_F_NESTED, func() {
			all.U32(storageOfMap, uint32(sockets))
		})
		err := c.Dump(all, func() { old = nil }, func(m []byte) {
			if len(m) < inetDiagMessage {
				return
			}
			for _, kept := range netlink.Attributes(
				netlink.Attribute(m[inetDiagMessage:], inetDiagStorage)) {
				if value := netlink.Attribute(kept, storageValue); value != nil &&
					ends(value, endOf(family, m, true)) {
					old = append(old, slices.Clone(m[inetDiagID:][:inetDiagIDSize]))
				}
			}
		})
		if err != nil {
			return fmt.Errorf("list the connections in %s: %w", ns, err)
		}
		for _, id := range old {
			body := binary.NativeEndian.AppendUint32([]byte{family, unix.IPPROTO_TCP, 0, 0},
				liveStates)
			// it has ended by itself
			if err := c.Do(netlink.Request(sockDestroy, 0, append(body, id...))); err != nil &&
				!errors.Is(err, unix.ENOENT) {
				return fmt.Errorf("end a connection in %s: %w", ns, err)
			}
		}
	}
	return nil
}
