// Package rtnl reads and writes links, addresses, routes, rules, tc filters, and neighbor and FDB
// entries. It also configures the keys and peers of WireGuard devices.
//
// It uses github.com/vishvananda/netlink, and raw messages for batches and for what that library
// lacks. See docs/dev/decisions/0049-netlink-library.md.
package rtnl

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// Conn is a connection to rtnetlink in one network namespace. It is not safe for concurrent use.
type Conn struct {
	*rawnl.Conn          // for batches and for requests that the netlink library lacks
	File        *os.File // the namespace
	Inode       uint64
	// Workload is set for a workload's namespace, whose sysctls heddle must not override.
	Workload bool

	handle *netlink.Handle  // use it through do; nil after Close
	index  map[string]int32 // cached link indexes by name
	// packetFD is a packet socket, or 0 until one is needed. It stays open because closing it takes
	// the kernel about 20 ms.
	packetFD int
	wgClient *wireguard.Client // nil until needed
}

func init() {
	nl.EnableErrorMessageReporting = true // include the kernel's extended ack in errors
}

// Open connects to the namespace at path. If inode is not 0, the namespace must have that inode.
func Open(path string, inode uint64) (*Conn, error) {
	f, err := netns.Open(path, inode)
	if err != nil {
		return nil, err
	}

	h := &Conn{File: f, index: map[string]int32{}}
	if h.Inode, err = netns.InodeOf(f); err == nil {
		err = netns.Visit(f, h.dial)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return h, nil
}

// dial opens both sockets in the calling thread's namespace. The first socket in a namespace gets
// the PID as its port ID, by which notifications are attributed, so the library's comes first.
func (h *Conn) dial() (err error) {
	options := netlink.HandleOptions{DisableVFInfoCollection: true, RetryInterrupted: true}
	if h.handle, err = netlink.NewHandleWithOptions(options, unix.NETLINK_ROUTE); err != nil {
		return fmt.Errorf("failed to open netlink socket: %w", err)
	}

	if err = h.handle.SetSocketTimeout(rawnl.Timeout); err == nil {
		h.Conn, err = rawnl.Dial(unix.NETLINK_ROUTE)
	}
	if err != nil {
		h.handle.Close()
	}
	return err
}

// do counts and runs one call to the netlink library. It fails after Close, because a closed
// Handle would send the request to the calling thread's namespace, which is the host's.
func (h *Conn) do(call func(*netlink.Handle) error) error {
	if h.handle == nil {
		return unix.EBADF
	}
	h.Requests++
	return call(h.handle)
}

// list is like do for a call that dumps a table.
func list[T any](h *Conn, call func(*netlink.Handle) ([]T, error)) (all []T, err error) {
	h.Dumps++
	err = h.do(func(n *netlink.Handle) error {
		all, err = call(n)
		return err
	})
	return all, err
}

// Close closes the sockets and the namespace.
func (h *Conn) Close() {
	if h.handle != nil {
		h.handle.Close()
		h.handle = nil
	}
	h.Conn.Close()
	if h.packetFD != 0 {
		_ = unix.Close(h.packetFD)
	}
	h.wgClient.Close()
	h.File.Close()
}

// IgnoreNotFound returns nil if err means that an object or its namespace does not exist, and err
// otherwise.
func IgnoreNotFound(err error) error {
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

// AssignNSID returns the ID of another namespace as seen from this one, and assigns one if
// necessary. Notifications from the other namespace carry this ID.
func (h *Conn) AssignNSID(other *os.File) (uint32, error) {
	err := h.do(func(n *netlink.Handle) error {
		return n.SetNetNsIdByFd(int(other.Fd()), unix.NETNSA_NSID_NOT_ASSIGNED) // the kernel chooses
	})
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return 0, fmt.Errorf("failed to assign an ID to namespace %s: %w", other.Name(), err)
	}

	id, err := h.nsid(other)
	if err == nil && id < 0 {
		return 0, fmt.Errorf("namespace %s has no ID", other.Name())
	}
	return uint32(id), err
}

// HasPeerIn reports whether the peer or parent of l is in the namespace other.
func (h *Conn) HasPeerIn(l Link, other *os.File) (bool, error) {
	if !l.hasNSID {
		return false, nil
	}
	id, err := h.nsid(other)
	return err == nil && id == l.nsid, err
}

// nsid returns the ID of another namespace as seen from this one, or -1 if it has none.
func (h *Conn) nsid(other *os.File) (id int, err error) {
	err = h.do(func(n *netlink.Handle) error {
		id, err = n.GetNetNsIdByFd(int(other.Fd()))
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("failed to get the ID of namespace %s: %w", other.Name(), err)
	}
	return id, nil
}

// Family returns the address family of a.
func Family(a netip.Addr) uint8 {
	if a.Is4() {
		return unix.AF_INET
	}
	return unix.AF_INET6
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// device identifies a link to the netlink library. Always use an index: given only a name, the
// library looks the link up and discards any error.
func device(index int32) netlink.Link {
	return &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: int(index)}}
}

// linkRequest starts a raw request for the link with an index or, if that is 0, for all links or
// the one named by IFLA_IFNAME.
func linkRequest(typ uint16, index int32) *rawnl.Message {
	head := nl.NewIfInfomsg(unix.AF_UNSPEC)
	head.Index = index
	return rawnl.Request(typ, 0, head.Serialize())
}
