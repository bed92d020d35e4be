package rtnl

import (
	"cmp"
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// NextHop is the neighbour that gets packets for an address by this route.
func (r *Route) NextHop(to netip.Addr) netip.Addr { return cmp.Or(r.via, to) }

// HasPlainRoute says whether the route to an address has one next hop, of its own family, and puts
// no headers on.
func (h *Conn) HasPlainRoute(a netip.Addr) (plain bool, err error) {
	head := make([]byte, unix.SizeofRtMsg)
	head[0], head[1] = Family(a), uint8(a.BitLen())
	binary.NativeEndian.PutUint32(head[8:], unix.RTM_F_FIB_MATCH)
	err = h.Get(netlink.Request(unix.RTM_GETROUTE, 0, head).Bytes(unix.RTA_DST, a.AsSlice()),
		func(b []byte) {
			has := func(t uint16) bool { return netlink.Attribute(b[unix.SizeofRtMsg:], t) != nil }
			plain = has(unix.RTA_OIF) && !has(unix.RTA_VIA) && !has(unix.RTA_ENCAP)
		})
	return plain, err
}

// HasPolicyRouting says whether IPv4 has other rules than the three that each namespace begins with
// (ip-rule(8)). A VRF brings one.
func (h *Conn) HasPolicyRouting() (has bool, err error) {
	head := make([]byte, unix.SizeofRtMsg) // struct fib_rule_hdr is as long
	head[0] = unix.AF_INET
	err = h.Dump(netlink.Request(unix.RTM_GETRULE, 0, head), func() { has = false },
		func(b []byte) {
			rule := b[len(head):]
			by := netlink.On(netlink.Attribute(rule, unix.FRA_PROTOCOL))
			has = has || by != unix.RTPROT_KERNEL || netlink.Attribute(rule, unix.FRA_L3MDEV) != nil
		})
	return has, err
}

// IsEthernet says whether the frames of a link have Ethernet's header.
func (h *Conn) IsEthernet(link int32) (is bool, err error) {
	err = h.Get(netlink.Request(unix.RTM_GETLINK, 0, ifinfo(link, 0, 0)).
		U32(unix.IFLA_EXT_MASK, skipStats),
		func(b []byte) { is = netlink.U16(b[2:]) == unix.ARPHRD_ETHER })
	return is, err
}
