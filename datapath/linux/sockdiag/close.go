package sockdiag

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Cookie returns the cookie of a namespace. Unlike an inode number, it is not reused until reboot.
func (s Sockets) Cookie(ns datapath.NS) (id uint64, err error) {
	err = s.resolver.Do(ns, func() error {
		fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		id, err = unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE)
		return err
	})
	if errors.Is(err, unix.ENOPROTOOPT) {
		var u unix.Utsname
		_ = unix.Uname(&u) // cannot fail with a valid buffer
		return 0, fmt.Errorf("namespace cookies require Linux 5.14, but this is %s: %w",
			unix.ByteSliceToString(u.Release[:]), err)
	}
	if err != nil {
		return 0, fmt.Errorf("failed to get the cookie of namespace %s: %w", ns, err)
	}
	return id, nil
}

// Constants from linux/sock_diag.h and linux/inet_diag.h.
const (
	inetDiagStorages = 2  // INET_DIAG_REQ_SK_BPF_STORAGES
	storageOfMap     = 1  // SK_DIAG_BPF_STORAGE_REQ_MAP_FD
	storageValue     = 3  // SK_DIAG_BPF_STORAGE_MAP_VALUE
	inetDiagID       = 4  // offset of struct inet_diag_sockid in struct inet_diag_msg
	inetDiagIDSize   = 48 // size of struct inet_diag_sockid
	inetDiagMessage  = 72 // size of struct inet_diag_msg

	liveStates = busyStates | 1<<netlink.TCP_SYN_SENT | 1<<netlink.TCP_FIN_WAIT2
)

// CloseConnections aborts the TCP connections in a namespace for which match reports true. storageFD
// is the file descriptor of an eBPF socket storage map, from which the sockets get their values.
func (s Sockets) CloseConnections(
	ns datapath.NS, storageFD int, match func(datapath.StoredSocket) bool,
) error {
	return s.destroyListed(ns, func(c *rawnl.Conn, family byte) ([][]byte, error) {
		return matchingSockets(c, family, storageFD, match)
	})
}

// destroyListed aborts the sockets whose struct inet_diag_sockid list returns for each address family.
func (s Sockets) destroyListed(ns datapath.NS, list func(c *rawnl.Conn, family byte) ([][]byte, error)) error {
	c, err := s.open(ns)
	if err != nil {
		return err
	}
	defer c.Close()

	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		ids, err := list(c, family)
		if err != nil {
			return fmt.Errorf("failed to list connections in %s: %w", ns, err)
		}
		for _, id := range ids {
			if err := destroySocket(c, family, id); err != nil {
				return fmt.Errorf("failed to close a connection in %s: %w", ns, err)
			}
		}
	}
	return nil
}

// matchingSockets returns the struct inet_diag_sockid of each TCP socket that match selects.
func matchingSockets(
	c *rawnl.Conn, family byte, storageFD int, match func(datapath.StoredSocket) bool,
) (ids [][]byte, err error) {
	request := socketsOf(family, unix.IPPROTO_TCP, liveStates, 0)
	request.Nest(inetDiagStorages|unix.NLA_F_NESTED, func() {
		request.U32(storageOfMap, uint32(storageFD))
	})

	err = c.Dump(request, func() { ids = nil }, func(m []byte) {
		if len(m) < inetDiagMessage {
			return
		}
		socket := datapath.StoredSocket{
			Ends:    datapath.Ends{From: endOf(family, m, false), To: endOf(family, m, true)},
			Waiting: m[1] == netlink.TCP_SYN_SENT, // idiag_state
		}
		storages := rawnl.Attribute(m[inetDiagMessage:], netlink.INET_DIAG_SK_BPF_STORAGES)
		for _, storage := range rawnl.Attributes(storages) {
			socket.Value = slices.Clone(rawnl.Attribute(storage, storageValue))
		}
		if match(socket) {
			ids = append(ids, slices.Clone(m[inetDiagID:][:inetDiagIDSize]))
		}
	})
	return ids, err
}

// destroySocket aborts a TCP connection, unless it has already closed.
func destroySocket(c *rawnl.Conn, family byte, id []byte) error {
	body := binary.NativeEndian.AppendUint32([]byte{family, unix.IPPROTO_TCP, 0, 0}, liveStates)
	err := c.Do(rawnl.Request(nl.SOCK_DESTROY, 0, append(body, id...)))
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}
