package rtnl

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Take brings a link of the host's that another program has made into a workload's namespace, with
// its addresses and routes. When it fails the link may be in either place; GiveBack finds it.
func Take(host, in *Conn, g datapath.PluginLink) error {
	ips, err := host.ipsOf(datapath.Link{Name: g.Name})
	if err != nil {
		return fmt.Errorf("look at %s: %w", g.Name, err)
	}
	if len(ips) > 0 {
		return datapath.Errorf(datapath.Foreign,
			"%s is this host's own link, with the address %s; its driver is to make another",
			g.Name, ips[0])
	}
	if err := move(host, in, g.Name, g.As); err != nil {
		return fmt.Errorf("take %s into %s: %w", g.Name, g.NS.Path, err)
	}
	i, err := in.indexOf(g.As)
	if err != nil {
		return err
	}
	if g.MAC != (datapath.MAC{}) {
		if err := in.Do(netlink.Request(unix.RTM_NEWLINK, 0, ifinfo(i, 0, 0)).
			Bytes(unix.IFLA_ADDRESS, g.MAC[:])); err != nil {
			return fmt.Errorf("set the MAC of %s: %w", g.As, err)
		}
	}
	in.Workload = g.NS != datapath.NS{}
	if err := in.writeSysctls(g.As, true); err != nil {
		return err
	}
	noIPv6 := in.HasDisabledIPv6(g.As)
	for _, p := range g.Prefixes {
		if noIPv6 && p.Addr().Is6() {
			continue
		}
		if err := in.Do(newAddress(i, p)); err != nil {
			return fmt.Errorf("give %s the address %s: %w", g.As, p, err)
		}
	}
	if err := in.setUp(g.As); err != nil {
		return fmt.Errorf("set %s up: %w", g.As, err)
	}
	for _, r := range g.Routes {
		if noIPv6 && r.Prefix.Addr().Is6() {
			continue
		}
		// it is not the reconciler's
		if err := in.Do(newRoute(unix.RTM_NEWROUTE, i, r, unix.RTPROT_STATIC)); err != nil {
			return fmt.Errorf("route %s over %s: %w", r.Prefix, g.As, err)
		}
	}
	return nil
}

// GiveBack returns a link to the host under the name that its maker knows. One that is gone, with
// its namespace or without, is no error.
func GiveBack(host, in *Conn, g datapath.PluginLink) error {
	return Gone(move(in, host, g.As, g.Name))
}

// move takes a link from one namespace to another, where it has another name.
func move(from, to *Conn, name, as string) error {
	i, err := from.indexOf(name)
	if err != nil {
		return err
	}
	// else it can't be renamed on older kernels
	down := netlink.Request(unix.RTM_NEWLINK, 0, ifinfo(i, 0, unix.IFF_UP))
	if err := from.Do(down); err != nil {
		return err
	}
	return from.Do(netlink.Request(unix.RTM_NEWLINK, 0, ifinfo(i, 0, 0)).
		U32(unix.IFLA_NET_NS_FD, uint32(to.File.Fd())).Str(unix.IFLA_IFNAME, as))
}
