package rtnl

import (
	"os"

	"github.com/vishvananda/netlink"

	"github.com/heddle-net/heddle/datapath"
)

// TryLink creates a link of a kind in the calling thread's namespace, to test for kernel support.
func TryLink(kind datapath.Kind) error {
	attrs := linkAttrs("t-"+string(kind), datapath.MAC{}, 0)
	if kind == datapath.VXLAN {
		return netlink.LinkAdd(&netlink.Vxlan{LinkAttrs: attrs, VxlanId: 1, Port: 4789})
	}
	return netlink.LinkAdd(&netlink.GenericLink{LinkAttrs: attrs, LinkType: string(kind)})
}

// HasIPv6 reports whether the kernel has IPv6. The disable_ipv6 sysctls do not affect the result.
func HasIPv6() bool {
	_, err := os.Stat("/proc/net/if_inet6")
	return err == nil
}
