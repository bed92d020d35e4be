package rtnl

import (
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// TryLink makes a device of a kind in the calling thread's namespace, to see whether this kernel
// can.
func TryLink(kind datapath.Kind) error {
	c, err := netlink.Dial(unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer c.Close()
	m := netlink.Request(unix.RTM_NEWLINK, unix.NLM_F_CREATE|unix.NLM_F_EXCL, ifinfo(0, 0, 0)).
		Str(unix.IFLA_IFNAME, "t-"+string(kind))
	m.Nest(unix.IFLA_LINKINFO, func() {
		if kind == datapath.VXLAN {
			vxlanInfo(m, datapath.VXLANAttr{VNI: 1, Port: 4789})
		} else {
			m.Str(unix.IFLA_INFO_KIND, string(kind))
		}
	})
	return c.Do(m)
}

// TryIPv6 says whether the calling thread's namespace takes an address of IPv6.
func TryIPv6() error {
	c, err := netlink.Dial(unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := sysctl.Write([]sysctl.Setting{"net/ipv6/conf/lo/disable_ipv6=0"}); err != nil {
		return err
	}
	ip := netip.MustParseAddr("fd00::1").AsSlice()
	err = c.Do(netlink.Request(unix.RTM_NEWADDR, unix.NLM_F_CREATE, ifaddr(unix.AF_INET6, 128, 1)).
		Bytes(unix.IFA_LOCAL, ip).Bytes(unix.IFA_ADDRESS, ip))
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EAFNOSUPPORT) {
		return datapath.Errorf(datapath.Unsupported,
			"this kernel has no IPv6: %w; boot without ipv6.disable=1, or use networks without IPv6", err)
	}
	return err
}
