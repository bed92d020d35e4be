package rtnl

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// parseTun tells a tap from the other devices of its driver.
func (l *Link) parseTun(data []byte) {
	if netlink.On(netlink.Attribute(data, unix.IFLA_TUN_TYPE)) != unix.IFF_TAP {
		l.Kind = string(datapath.WireGuard) // as far as can be seen
		return
	}
	l.Kind = string(datapath.Tap)
	l.Tap.User = netlink.U32(netlink.Attribute(data, unix.IFLA_TUN_OWNER))
	l.Tap.SingleQueue = netlink.On(netlink.Attribute(data, unix.IFLA_TUN_MULTI_QUEUE)) == 0
}

// addTap makes a tap. Until it is whole it ends with this process.
func (w *Writer) addTap(l datapath.Link) error {
	h, err := w.in(l.NS)
	if err != nil {
		return err
	}
	var fd int
	if err := netns.Do(h.File, func() (err error) {
		fd, err = unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
		return err
	}); err != nil {
		return datapath.Errorf(datapath.Unsupported,
			"no tap can be made without /dev/net/tun: %w; load the module tun", err)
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
	if err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request); errors.Is(err, unix.EBUSY) {
		return datapath.Errorf(datapath.Foreign, "link %s of this host is another program's (%w); delete it, or name another with --tap", l.Name, err)
	}
	if err == nil { // one without an owner is open to all users
		err = unix.IoctlSetInt(fd, unix.TUNSETOWNER, int(l.Tap.User))
	}
	if err == nil {
		err = w.setTap(l)
	}
	if err != nil {
		return err
	}
	return unix.IoctlSetInt(fd, unix.TUNSETPERSIST, 1)
}

// setTap writes what can change in a tap, and joins it with its veth.
func (w *Writer) setTap(l datapath.Link) error {
	h, err := w.in(l.NS)
	if err != nil {
		return err
	}
	var noMaster int32
	if err := h.change(l.Name, l.MAC, l.MTU, &noMaster); err != nil {
		return err
	}
	if err := writeLink(h, l); err != nil {
		return err
	}
	veth, err := h.LinkByName(l.Tap.Redirect)
	if err != nil {
		return fmt.Errorf("link %s: %w", l.Tap.Redirect, err)
	}
	tap := h.index[l.Name]
	if err := redirect(h, tap, veth.Index); err != nil {
		return err
	}
	if err := redirect(h, veth.Index, tap); err != nil {
		return err
	}
	return netns.Do(h.File, func() error { // the host has nothing to say on either
		return sysctl.Write([]sysctl.Setting{
			sysctl.Setting("net/ipv6/conf/" + l.Name + "/disable_ipv6=1"),
			sysctl.Setting("net/ipv6/conf/" + veth.Name + "/disable_ipv6=1"),
		})
	})
}

// AreJoined says whether all that comes in by a tap goes out by the link of a name, and back.
func (h *Conn) AreJoined(tap Link, name string) (bool, error) {
	veth, err := h.LinkByName(name)
	if err != nil {
		return false, Gone(err)
	}
	out, err := redirectOf(h, tap.Index)
	if err != nil {
		return false, err
	}
	back, err := redirectOf(h, veth.Index)
	return out == veth.Index && back == tap.Index, err
}
