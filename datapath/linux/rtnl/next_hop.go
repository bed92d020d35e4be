package rtnl

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// NextHop returns the neighbor to which the route sends packets for an address.
func (r *Route) NextHop(to netip.Addr) netip.Addr { return cmp.Or(r.via, to) }

// HasPlainRoute reports whether the route to a has a single next hop of the same address family and
// no encapsulation. It reads the raw reply because the netlink library hides encapsulation types
// that it does not know.
func (h *Conn) HasPlainRoute(a netip.Addr) (plain bool, err error) {
	head := make([]byte, unix.SizeofRtMsg)
	head[0], head[1] = Family(a), uint8(a.BitLen())
	binary.NativeEndian.PutUint32(head[8:], unix.RTM_F_FIB_MATCH)
	err = h.Get(rawnl.Request(unix.RTM_GETROUTE, 0, head).Bytes(unix.RTA_DST, a.AsSlice()),
		func(b []byte) {
			has := func(t uint16) bool { return rawnl.Attribute(b[unix.SizeofRtMsg:], t) != nil }
			plain = has(unix.RTA_OIF) && !has(unix.RTA_VIA) && !has(unix.RTA_ENCAP)
		})
	return plain, err
}

// HasPolicyRouting reports whether there are IPv4 routing rules other than the three defaults
// (ip-rule(8)). That includes the rule that the kernel adds for VRFs, which has no table.
func (h *Conn) HasPolicyRouting() (bool, error) {
	rules, err := list(h, func(n *netlink.Handle) ([]netlink.Rule, error) { return n.RuleList(unix.AF_INET) })
	return slices.ContainsFunc(rules, func(r netlink.Rule) bool {
		return r.Protocol != unix.RTPROT_KERNEL || r.Table == unix.RT_TABLE_UNSPEC
	}), err
}

// IsEthernet reports whether a link uses Ethernet framing.
func (h *Conn) IsEthernet(link int32) (bool, error) {
	l, err := h.LinkAt(link)
	return l.ethernet, err
}
