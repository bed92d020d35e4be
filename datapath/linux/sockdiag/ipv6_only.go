package sockdiag

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

const inetDiagIPv6Only = 11 // INET_DIAG_SKV6ONLY

// IsIPv6Only reports whether the calling thread's namespace has sockets at [::] on a port, as in Listeners,
// and all of them have IPV6_V6ONLY. The tables under /proc do not show that option.
func IsIPv6Only(protocol uint8, port uint16) (bool, error) {
	c, err := netlink.Dial(unix.NETLINK_INET_DIAG)
	if err != nil {
		return false, err
	}
	defer c.Close()

	states := uint32(stateListen)
	if protocol == unix.IPPROTO_UDP {
		states = stateUnconnected
	}

	var restricted, dualStack bool
	request := socketsOf(unix.AF_INET6, protocol, states, 0).Bytes(inetDiagBytecode, localPortFilter(port, port))
	err = c.Dump(request, func() { restricted, dualStack = false, false }, func(m []byte) {
		if len(m) < inetDiagMessage || endOf(unix.AF_INET6, m, false).Addr() != netip.IPv6Unspecified() {
			return
		}
		option := netlink.Attribute(m[inetDiagMessage:], inetDiagIPv6Only)
		isSet := len(option) > 0 && option[0] != 0
		restricted, dualStack = restricted || isSet, dualStack || !isSet
	})
	return err == nil && restricted && !dualStack, err
}
