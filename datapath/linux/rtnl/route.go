package rtnl

import (
	"encoding/binary"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// protoPinned marks pinned routes. It differs from protoHeddle so that, after a downgrade, an
// earlier release does not keep trying to delete them from the main table.
const protoPinned = protoHeddle + 1

// route adds or replaces, or deletes, a route. Its protocol says that it is heddle's.
func (w *Writer) route(typ uint16, r datapath.Route) error {
	h, i, err := w.linkIn(r.NS, r.Link)
	if err != nil {
		return err
	}
	err = h.Do(newRoute(typ, i, r, protoHeddle))
	if err != nil && r.Prefix.Addr().Is6() && h.HasDisabledIPv6(r.Link) {
		return nil
	}
	return err
}

// newRoute is the request that adds or replaces, or deletes, a route over a link. protocol says
// whose it is.
func newRoute(typ uint16, link int32, r datapath.Route, protocol byte) *netlink.Message {
	table, scope, kind := byte(unix.RT_TABLE_MAIN), byte(unix.RT_SCOPE_UNIVERSE),
		byte(unix.RTN_UNICAST)
	if r.Prefix.Addr().IsLoopback() {
		table, kind = unix.RT_TABLE_LOCAL, unix.RTN_LOCAL
	}
	if r.Pinned {
		table, protocol = unix.RT_TABLE_LOCAL, protoPinned
	}
	if r.Link == datapath.Nowhere {
		kind = unix.RTN_UNREACHABLE
	}
	if kind == unix.RTN_UNICAST && !r.Via.IsValid() {
		scope = unix.RT_SCOPE_LINK // so that it may be the next hop of another
	}
	var flags uint16
	if typ == unix.RTM_NEWROUTE {
		flags = unix.NLM_F_CREATE | unix.NLM_F_REPLACE
	}
	head := []byte{
		Family(r.Prefix.Addr()), uint8(r.Prefix.Bits()), 0, 0, table, protocol, scope, kind, 0, 0,
		0, 0,
	}
	m := netlink.Request(typ, flags, head).U32(unix.RTA_PRIORITY, uint32(r.Metric))
	if r.Link != datapath.Nowhere {
		m.U32(unix.RTA_OIF, uint32(link))
	}
	if r.Prefix.Bits() > 0 {
		m.Bytes(unix.RTA_DST, r.Prefix.Addr().AsSlice())
	}
	if r.Mark != 0 {
		m.U32(unix.RTA_TABLE, tableOf(r.Mark))
	}
	switch {
	case typ != unix.RTM_NEWROUTE || !r.Via.IsValid():
	case r.Via.Is6() && r.Prefix.Addr().Is4(): // struct rtvia
		m.Bytes(unix.RTA_VIA,
			append(binary.NativeEndian.AppendUint16(nil, unix.AF_INET6), r.Via.AsSlice()...))
	default:
		m.Bytes(unix.RTA_GATEWAY, r.Via.AsSlice())
	}
	return m
}

// Route is one of a namespace, whoever has made it.
type Route struct {
	Prefix   netip.Prefix
	via      netip.Addr
	Link     int32 // its index
	metric   int
	MTU      int    // of packets that take it, as far as the kernel has learned; 0 is the link's
	Table    uint32 // unix.RT_TABLE_*
	protocol byte   // who has made it
	Kind     byte   // unix.RTN_*

	// that packets have by it; the zero value where it does not say
	Source netip.Addr
}

func ParseRoute(b []byte) (r Route, ok bool) {
	if len(b) < unix.SizeofRtMsg {
		return r, false
	}
	r.Table, r.protocol, r.Kind = uint32(b[4]), b[5], b[7]
	if netlink.U32(b[8:])&unix.RTM_F_CLONED != 0 {
		// A cached path MTU inherits the protocol of its route, but belongs to the kernel.
		r.protocol = unix.RTPROT_UNSPEC
	}
	dst := netip.IPv4Unspecified()
	if b[0] == unix.AF_INET6 {
		dst = netip.IPv6Unspecified()
	}
	for t, v := range netlink.Attributes(b[unix.SizeofRtMsg:]) {
		switch t {
		case unix.RTA_DST:
			dst, _ = netip.AddrFromSlice(v)
		case unix.RTA_GATEWAY:
			r.via, _ = netip.AddrFromSlice(v)
		case unix.RTA_VIA:
			r.via, _ = netip.AddrFromSlice(v[min(2, len(v)):])
		case unix.RTA_PREFSRC:
			r.Source, _ = netip.AddrFromSlice(v)
		case unix.RTA_OIF:
			r.Link = int32(netlink.U32(v))
		case unix.RTA_PRIORITY:
			r.metric = int(netlink.U32(v))
		case unix.RTA_TABLE:
			r.Table = netlink.U32(v)
		case unix.RTA_METRICS:
			const mtu = 2 // RTAX_MTU
			r.MTU = int(netlink.U32(netlink.Attribute(v, mtu)))
		}
	}
	r.Prefix = netip.PrefixFrom(dst, int(b[1]))
	return r, r.Prefix.IsValid()
}

// Connected says whether the kernel has made the route with an address, so that the others in its
// subnet are reached.
func (r *Route) Connected() bool {
	return r.protocol == unix.RTPROT_KERNEL && r.Kind == unix.RTN_UNICAST &&
		r.Table == unix.RT_TABLE_MAIN
}

func (r *Route) Ours() bool { return r.protocol == protoHeddle || r.isPinned() }

func (r *Route) isPinned() bool { return r.protocol == protoPinned && r.Table == unix.RT_TABLE_LOCAL }

// Row is a route that is heddle's, over a link of that name; ok is false for others.
func (r *Route) Row(ns datapath.NS, link string) (row datapath.Route, ok bool) {
	if r.Kind == unix.RTN_UNREACHABLE {
		link = datapath.Nowhere
	}
	table := r.Table == unix.RT_TABLE_MAIN || r.Table == unix.RT_TABLE_LOCAL
	kind := r.Kind == unix.RTN_UNICAST || r.Kind == unix.RTN_LOCAL || r.Kind == unix.RTN_UNREACHABLE
	row = datapath.Route{NS: ns, Link: link, Prefix: r.Prefix, Via: r.via, Metric: r.metric}
	row.Mark, row.Pinned = markOf(r.Table), r.isPinned()
	return row, r.Ours() && (table || row.Mark != 0) && kind && link != ""
}

// Routes are those of the namespace, of all its tables.
func (h *Conn) Routes() (all []Route, err error) {
	err = h.Dump(netlink.Request(unix.RTM_GETROUTE, 0, make([]byte, unix.SizeofRtMsg)),
		func() { all = all[:0] }, func(b []byte) {
			if r, ok := ParseRoute(b); ok {
				all = append(all, r)
			}
		})
	if err != nil {
		return nil, fmt.Errorf("list routes of %s: %w", h.File.Name(), err)
	}
	return all, nil
}

// RouteTo is the one by which the namespace sends to an address. An error means that there may be
// none.
func (h *Conn) RouteTo(a netip.Addr) (r Route, err error) {
	if !a.IsValid() {
		return r, unix.EINVAL
	}
	head := make([]byte, unix.SizeofRtMsg)
	head[0], head[1] = Family(a), uint8(a.BitLen())
	err = h.Get(netlink.Request(unix.RTM_GETROUTE, 0, head).Bytes(unix.RTA_DST, a.AsSlice()),
		func(b []byte) {
			r, _ = ParseRoute(b)
		})
	return r, err
}
