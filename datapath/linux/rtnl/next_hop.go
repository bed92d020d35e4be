package rtnl

import (
	"cmp"
	"errors"
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// NextHop returns the neighbor to which the route sends packets for an address.
func (r *Route) NextHop(to netip.Addr) netip.Addr { return cmp.Or(r.via, to) }

// UDPFlow is the key of a route lookup, including the fields that routing rules can select.
type UDPFlow struct {
	From netip.Addr
	To   netip.AddrPort
	In   int32 // index of the input link, or 0 for packets that the host sends
}

func (f UDPFlow) request(flags uint32) *rawnl.Message {
	bits := uint8(f.From.BitLen())
	head := nl.RtMsg{RtMsg: unix.RtMsg{Family: Family(f.From), Dst_len: bits, Src_len: bits, Flags: flags}}
	m := rawnl.Request(unix.RTM_GETROUTE, 0, head.Serialize()).
		Bytes(unix.RTA_SRC, f.From.AsSlice()).
		Bytes(unix.RTA_DST, f.To.Addr().AsSlice()).
		U8(unix.RTA_IP_PROTO, unix.IPPROTO_UDP).
		Bytes(unix.RTA_DPORT, nl.BEUint16Attr(f.To.Port()))
	if f.In != 0 {
		m.U32(unix.RTA_IIF, uint32(f.In))
	}
	return m
}

// RouteOf looks up the route of a flow. It returns an error if there is none.
func (h *Conn) RouteOf(f UDPFlow) (r Route, err error) {
	err = h.Get(f.request(0), func(b []byte) { r, _ = ParseRoute(b) })
	return r, err
}

// HasPlainRoute reports whether the route of a flow has a single next hop of the same address family
// and no encapsulation. It reads the raw reply because the netlink library hides encapsulation
// types that it does not know.
func (h *Conn) HasPlainRoute(f UDPFlow) (plain bool, err error) {
	err = h.Get(f.request(unix.RTM_F_FIB_MATCH), func(b []byte) {
		has := func(t uint16) bool { return rawnl.Attribute(b[unix.SizeofRtMsg:], t) != nil }
		plain = has(unix.RTA_OIF) && !has(unix.RTA_VIA) && !has(unix.RTA_ENCAP)
	})
	return plain, err
}

// PolicyRouting summarizes the IPv4 routing rules (ip-rule(8)).
type PolicyRouting struct {
	Custom   bool // there are rules other than the three defaults
	BySource bool // some rule selects by source address
	// Selector names something that a rule selects and that a UDPFlow lacks, or is "".
	Selector string
}

// PolicyRouting reads the IPv4 routing rules.
func (h *Conn) PolicyRouting() (p PolicyRouting, err error) {
	head := make([]byte, unix.SizeofRtMsg)
	head[0] = unix.AF_INET
	err = h.Dump(rawnl.Request(unix.RTM_GETRULE, 0, head), func() { p = PolicyRouting{} },
		func(b []byte) {
			protocol := rawnl.Attribute(b[unix.SizeofRtMsg:], unix.FRA_PROTOCOL)
			p.Custom = p.Custom || rawnl.U8(protocol) != unix.RTPROT_KERNEL
			p.BySource = p.BySource || SelectsBySource4(b)
			p.Selector = cmp.Or(p.Selector, otherSelector(b))
		})
	if errors.Is(err, unix.EOPNOTSUPP) { // the kernel lacks policy routing
		err = nil
	}
	return p, err
}

// SelectsBySource4 reports whether a routing rule is for IPv4 and has a source prefix.
func SelectsBySource4(rule []byte) bool {
	const family, sourceBits = 0, 2 // offsets in struct fib_rule_hdr
	return len(rule) >= unix.SizeofRtMsg && rule[family] == unix.AF_INET && rule[sourceBits] > 0
}

// otherSelector returns the name of a rule's first selector that a UDPFlow lacks, or "". The mark of
// a flow is 0.
func otherSelector(rule []byte) string {
	const tos = 3                        // offset in struct fib_rule_hdr
	const fraDSCP, fraDPortMask = 25, 29 // Linux 6.12 and 6.15
	if rule[tos] != 0 {
		return "TOS"
	}

	for typ := range rawnl.Attributes(rule[unix.SizeofRtMsg:]) {
		switch typ {
		case unix.FRA_DST, unix.FRA_SRC, unix.FRA_IIFNAME, unix.FRA_OIFNAME, unix.FRA_FWMARK,
			unix.FRA_FWMASK, unix.FRA_IP_PROTO, unix.FRA_DPORT_RANGE, fraDPortMask,
			unix.FRA_PRIORITY, unix.FRA_TABLE, unix.FRA_GOTO, unix.FRA_PROTOCOL, unix.FRA_PAD,
			unix.FRA_SUPPRESS_PREFIXLEN, unix.FRA_SUPPRESS_IFGROUP:
			continue // a UDPFlow has it, or it is not a selector
		case unix.FRA_SPORT_RANGE:
			return "source port"
		case unix.FRA_UID_RANGE:
			return "user"
		case unix.FRA_L3MDEV:
			return "VRF"
		case fraDSCP:
			return "TOS"
		default:
			return "an unsupported attribute"
		}
	}
	return ""
}

// IsEthernet reports whether a link uses Ethernet framing.
func (h *Conn) IsEthernet(link int32) (bool, error) {
	l, err := h.LinkAt(link)
	return l.ethernet, err
}
