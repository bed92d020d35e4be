// Package rtnl reads and writes links, addresses, routes, neighbours and forwarding entries over
// rtnetlink. WireGuard devices are links, too: their keys and peers are written here as well.
package rtnl

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// Conn is an open namespace with a socket in it.
type Conn struct {
	*netlink.Conn
	File  *os.File
	Inode uint64
	// Workload is set for a workload's namespace, whose sysctls heddle must not override.
	Workload bool

	index map[string]int32 // of links, as last seen
	// packets is a socket to send frames by, 0 before the first. To close one takes the kernel
	// some 20 ms, so that it stays open.
	packets int
	tunnels *wireguard.Client // nil until needed
}

func Open(path string, inode uint64) (*Conn, error) {
	f, err := netns.Open(path, inode)
	if err != nil {
		return nil, err
	}
	h := &Conn{File: f, index: map[string]int32{}}
	if h.Inode, err = netns.InodeOf(f); err == nil {
		err = netns.Visit(f, func() (err error) {
			h.Conn, err = netlink.Dial(unix.NETLINK_ROUTE)
			return err
		})
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return h, nil
}

func (h *Conn) Close() {
	h.Conn.Close()
	if h.packets != 0 {
		_ = unix.Close(h.packets)
	}
	h.tunnels.Close()
	h.File.Close()
}

// Gone makes the absence of what is to be deleted no error.
func Gone(err error) error {
	for _, e := range []error{os.ErrNotExist, unix.ENODEV, unix.ESRCH, unix.EADDRNOTAVAIL} {
		if errors.Is(err, e) {
			return nil
		}
	}
	if datapath.FaultOf(err) == datapath.NoNamespace || datapath.FaultOf(err) == datapath.Replaced {
		return nil
	}
	return err
}

const rtgenmsg = 4 // bytes of rtnetlink's smallest header, aligned

// Number is by what number this namespace knows another. Notifications from there have it.
func (h *Conn) Number(other *os.File) (id uint32, err error) {
	const any = 1<<32 - 1
	m := netlink.Request(unix.RTM_NEWNSID, 0, make([]byte, rtgenmsg)).
		U32(unix.NETNSA_FD, uint32(other.Fd())).U32(unix.NETNSA_NSID, any)
	if err := h.Do(m); err != nil && !errors.Is(err, unix.EEXIST) {
		return 0, fmt.Errorf("number the namespace %s: %w", other.Name(), err)
	}
	id, ok, err := h.idOf(other)
	if err == nil && !ok {
		err = fmt.Errorf("namespace %s has no number", other.Name())
	}
	return id, err
}

// LeadsInto says whether the other side of a link is in another namespace.
func (h *Conn) LeadsInto(l Link, other *os.File) (bool, error) {
	if !l.abroad {
		return false, nil
	}
	id, ok, err := h.idOf(other)
	return ok && id == l.netnsID, err
}

// idOf is by what number this namespace knows another, if it does: asking makes none.
func (h *Conn) idOf(other *os.File) (id uint32, ok bool, err error) {
	err = h.Get(netlink.Request(unix.RTM_GETNSID, 0, make([]byte, rtgenmsg)).
		U32(unix.NETNSA_FD, uint32(other.Fd())), func(b []byte) {
		for t, v := range netlink.Attributes(b[min(rtgenmsg, len(b)):]) {
			if t == unix.NETNSA_NSID {
				id, ok = netlink.U32(v), int32(netlink.U32(v)) >= 0
			}
		}
	})
	if err != nil {
		return 0, false, fmt.Errorf("find namespace %s: %w", other.Name(), err)
	}
	return id, ok, nil
}

func Family(a netip.Addr) uint8 {
	if a.Is4() {
		return unix.AF_INET
	}
	return unix.AF_INET6
}

// The headers of rtnetlink's families: struct ifinfomsg, ifaddrmsg, ndmsg.

func ifinfo(index int32, flags, change uint32) []byte {
	b := make([]byte, unix.SizeofIfInfomsg)
	binary.NativeEndian.PutUint32(b[4:], uint32(index))
	binary.NativeEndian.PutUint32(b[8:], flags)
	binary.NativeEndian.PutUint32(b[12:], change)
	return b
}

func ifaddr(family uint8, bits int, index int32) []byte {
	b := make([]byte, unix.SizeofIfAddrmsg)
	b[0], b[1] = family, uint8(bits)
	binary.NativeEndian.PutUint32(b[4:], uint32(index))
	return b
}

func ndmsg(family uint8, index int32, state uint16, flags uint8) []byte {
	b := make([]byte, unix.SizeofNdMsg)
	b[0] = family
	binary.NativeEndian.PutUint32(b[4:], uint32(index))
	binary.NativeEndian.PutUint16(b[8:], state)
	b[10] = flags
	return b
}
