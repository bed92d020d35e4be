package rtnl

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// addTap creates a tap. It becomes persistent only once it is fully configured, so a crash leaves
// nothing behind.
//
// The netlink library is not used because it always sets the tap's group, which would lock out an
// owner who is not in that group.
func (w *Writer) addTap(l datapath.Link) error {
	h, err := w.connTo(l.NS)
	if err != nil {
		return err
	}

	var fd int
	err = netns.Do(h.File, func() (err error) {
		fd, err = unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
		return err
	})
	if err != nil {
		return datapath.Errorf(datapath.Unsupported,
			"cannot create a tap without /dev/net/tun: %w; load the module tun", err)
	}
	defer unix.Close(fd)

	request, err := unix.NewIfreq(l.Name)
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR | unix.IFF_TUN_EXCL)
	if !l.Tap.SingleQueue {
		request.SetUint16(request.Uint16() | unix.IFF_MULTI_QUEUE)
	}
	err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	if errors.Is(err, unix.EBUSY) {
		return datapath.Errorf(datapath.Foreign,
			"link %s on this host belongs to another application (%w); delete it, or choose another name with --tap",
			l.Name, err)
	}
	if err != nil {
		return err
	}

	// A tap without an owner is open to all users.
	if err := unix.IoctlSetInt(fd, unix.TUNSETOWNER, int(l.Tap.User)); err != nil {
		return err
	}
	if err := w.setTap(l); err != nil {
		return err
	}
	return unix.IoctlSetInt(fd, unix.TUNSETPERSIST, 1)
}

// setTap updates the mutable attributes of a tap and connects it to its veth.
func (w *Writer) setTap(l datapath.Link) error {
	h, err := w.connTo(l.NS)
	if err != nil {
		return err
	}
	var noMaster int32
	if err := h.changeLink(l.Name, l.MAC, l.MTU, &noMaster); err != nil {
		return err
	}
	if err := h.writeLink(l); err != nil {
		return err
	}

	veth, err := h.LinkByName(l.Tap.Redirect)
	if err != nil {
		return fmt.Errorf("failed to find link %s: %w", l.Tap.Redirect, err)
	}
	tap := h.index[l.Name]
	if err := h.redirect(tap, veth.Index); err != nil {
		return err
	}
	if err := h.redirect(veth.Index, tap); err != nil {
		return err
	}

	return netns.Do(h.File, func() error { // the host must not send on either link
		return sysctl.Write([]sysctl.Setting{
			ipv6Sysctl(l.Name, "disable_ipv6=1"),
			ipv6Sysctl(veth.Name, "disable_ipv6=1"),
		})
	})
}

// RedirectsBothWays reports whether a tap and the named link redirect all their traffic to each other.
func (h *Conn) RedirectsBothWays(tap Link, name string) (bool, error) {
	veth, err := h.LinkByName(name)
	if err != nil {
		return false, IgnoreNotFound(err)
	}

	out, err := h.redirectOf(tap.Index)
	if err != nil {
		return false, err
	}
	back, err := h.redirectOf(veth.Index)
	return out == veth.Index && back == tap.Index, err
}
