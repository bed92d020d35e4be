package rtnl

import (
	"errors"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// TryLink creates a link of a kind in the calling thread's namespace, to test for kernel support.
func TryLink(kind datapath.Kind) error {
	attrs := linkAttrs("t-"+string(kind), datapath.MAC{}, 0)
	if kind == datapath.VXLAN {
		return netlink.LinkAdd(&netlink.Vxlan{LinkAttrs: attrs, VxlanId: 1, Port: 4789})
	}
	return netlink.LinkAdd(&netlink.GenericLink{LinkAttrs: attrs, LinkType: string(kind)})
}

// TryIPv6 adds an IPv6 address in the calling thread's namespace, to test for kernel support.
func TryIPv6() error {
	if err := sysctl.Write([]sysctl.Setting{"net/ipv6/conf/lo/disable_ipv6=0"}); err != nil {
		return err
	}
	err := netlink.AddrReplace(device(loopbackIndex), &netlink.Addr{IPNet: ipNet(netip.MustParsePrefix("fd00::1/128"))})
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EAFNOSUPPORT) {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel has no IPv6 support: %w; boot without ipv6.disable=1, or use networks without IPv6", err)
	}
	return err
}
