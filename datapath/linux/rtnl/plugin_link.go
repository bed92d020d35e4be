package rtnl

import (
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// TakeLink moves a link that a plugin created on the host into a workload's namespace, and configures
// its addresses and routes. After a failure the link may be in either namespace; ReturnLink handles
// both cases.
func TakeLink(host, target *Conn, link datapath.PluginLink) error {
	ips, err := host.ipsOf(datapath.Link{Name: link.Name})
	if err != nil {
		return fmt.Errorf("failed to inspect link %s: %w", link.Name, err)
	}
	if len(ips) > 0 {
		return datapath.Errorf(datapath.Foreign,
			"cannot move link %s: the host uses it for address %s; the driver must create a separate link",
			link.Name, ips[0])
	}

	if err := moveLink(host, target, link.Name, link.IfName); err != nil {
		return fmt.Errorf("failed to move link %s into %s: %w", link.Name, link.NS.Path, err)
	}
	index, err := target.indexOf(link.IfName)
	if err != nil {
		return err
	}
	if link.MAC != (datapath.MAC{}) {
		err := target.do(func(n *netlink.Handle) error {
			return n.LinkSetHardwareAddr(device(index), link.MAC[:])
		})
		if err != nil {
			return fmt.Errorf("failed to set the MAC address of %s: %w", link.IfName, err)
		}
	}

	target.Workload = link.NS != datapath.NS{}
	if err := target.writeSysctls(link.IfName, true); err != nil {
		return err
	}
	noIPv6 := target.HasDisabledIPv6(link.IfName)
	for _, p := range link.Prefixes {
		if noIPv6 && p.Addr().Is6() {
			continue
		}
		if err := target.replaceAddress(index, p, 0); err != nil {
			return fmt.Errorf("failed to configure %s with address %s: %w", link.IfName, p, err)
		}
	}

	if err := target.setUp(link.IfName); err != nil {
		return fmt.Errorf("failed to bring up %s: %w", link.IfName, err)
	}
	for _, r := range link.Routes {
		if noIPv6 && r.Prefix.Addr().Is6() {
			continue
		}
		// Without heddle's protocol number, the reconciler leaves the route alone.
		route := newRoute(index, r, unix.RTPROT_STATIC)
		if err := target.do(func(n *netlink.Handle) error { return n.RouteReplace(route) }); err != nil {
			return fmt.Errorf("failed to add route %s on %s: %w", r.Prefix, link.IfName, err)
		}
	}
	return nil
}

// ReturnLink moves a link back to the host under its original name. It is not an error if the link or
// its namespace no longer exists.
func ReturnLink(host, target *Conn, link datapath.PluginLink) error {
	return IgnoreNotFound(moveLink(target, host, link.IfName, link.Name))
}

// moveLink moves a link to another namespace and renames it. Both happen in one request, which the
// netlink library cannot send, because the old name may be taken in the new namespace.
func moveLink(from, to *Conn, name, newName string) error {
	i, err := from.indexOf(name)
	if err != nil {
		return err
	}

	// Older kernels cannot rename a link that is up.
	if err := from.do(func(n *netlink.Handle) error { return n.LinkSetDown(device(i)) }); err != nil {
		return err
	}
	return from.Do(linkRequest(unix.RTM_NEWLINK, i).
		U32(unix.IFLA_NET_NS_FD, uint32(to.File.Fd())).Str(unix.IFLA_IFNAME, newName))
}
