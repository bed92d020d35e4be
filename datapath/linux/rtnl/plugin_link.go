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
func TakeLink(host, in *Conn, g datapath.PluginLink) error {
	ips, err := host.ipsOf(datapath.Link{Name: g.Name})
	if err != nil {
		return fmt.Errorf("failed to inspect link %s: %w", g.Name, err)
	}
	if len(ips) > 0 {
		return datapath.Errorf(datapath.Foreign,
			"cannot move link %s: the host uses it for address %s; the driver must create a separate link",
			g.Name, ips[0])
	}
	if err := move(host, in, g.Name, g.IfName); err != nil {
		return fmt.Errorf("failed to move link %s into %s: %w", g.Name, g.NS.Path, err)
	}
	i, err := in.indexOf(g.IfName)
	if err != nil {
		return err
	}
	if g.MAC != (datapath.MAC{}) {
		if err := in.do(func(n *netlink.Handle) error { return n.LinkSetHardwareAddr(device(i), g.MAC[:]) }); err != nil {
			return fmt.Errorf("failed to set the MAC address of %s: %w", g.IfName, err)
		}
	}
	in.Workload = g.NS != datapath.NS{}
	if err := in.writeSysctls(g.IfName, true); err != nil {
		return err
	}
	noIPv6 := in.HasDisabledIPv6(g.IfName)
	for _, p := range g.Prefixes {
		if noIPv6 && p.Addr().Is6() {
			continue
		}
		if err := in.replaceAddress(i, p, 0); err != nil {
			return fmt.Errorf("failed to configure %s with address %s: %w", g.IfName, p, err)
		}
	}
	if err := in.setUp(g.IfName); err != nil {
		return fmt.Errorf("failed to bring up %s: %w", g.IfName, err)
	}
	for _, r := range g.Routes {
		if noIPv6 && r.Prefix.Addr().Is6() {
			continue
		}
		// Without heddle's protocol number, the reconciler leaves the route alone.
		route := newRoute(i, r, unix.RTPROT_STATIC)
		if err := in.do(func(n *netlink.Handle) error { return n.RouteReplace(route) }); err != nil {
			return fmt.Errorf("failed to add route %s on %s: %w", r.Prefix, g.IfName, err)
		}
	}
	return nil
}

// ReturnLink moves a link back to the host under its original name. It is not an error if the link or
// its namespace no longer exists.
func ReturnLink(host, in *Conn, g datapath.PluginLink) error {
	return IgnoreNotFound(move(in, host, g.IfName, g.Name))
}

// move moves a link to another namespace and renames it. Both happen in one request, which the
// netlink library cannot send, because the old name may be taken in the new namespace.
func move(from, to *Conn, name, as string) error {
	i, err := from.indexOf(name)
	if err != nil {
		return err
	}
	// Older kernels cannot rename a link that is up.
	if err := from.do(func(n *netlink.Handle) error { return n.LinkSetDown(device(i)) }); err != nil {
		return err
	}
	return from.Do(linkRequest(unix.RTM_NEWLINK, i).
		U32(unix.IFLA_NET_NS_FD, uint32(to.File.Fd())).Str(unix.IFLA_IFNAME, as))
}
