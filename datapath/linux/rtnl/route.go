package rtnl

import (
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// protoPinned marks pinned routes. It differs from protoHeddle so that, after a downgrade, an
// earlier release does not keep trying to delete them from the main table.
const protoPinned = protoHeddle + 1

// applyRoute calls apply, which replaces or deletes a route, for one of heddle's routes.
func (w *Writer) applyRoute(apply func(*netlink.Handle, *netlink.Route) error, r datapath.Route) error {
	h, i, err := w.linkIn(r.NS, r.Link)
	if err != nil {
		return err
	}
	err = h.do(func(n *netlink.Handle) error { return apply(n, newRoute(i, r, protoHeddle)) })
	if err != nil && r.Prefix.Addr().Is6() && h.HasDisabledIPv6(r.Link) {
		return nil
	}
	return err
}

// newRoute converts a route for the netlink library. protocol identifies its owner.
func newRoute(link int32, r datapath.Route, protocol netlink.RouteProtocol) *netlink.Route {
	route := &netlink.Route{
		LinkIndex: int(link),
		Dst:       ipNet(r.Prefix),
		Priority:  r.Metric,
		Table:     unix.RT_TABLE_MAIN,
		Type:      unix.RTN_UNICAST,
		Protocol:  protocol,
	}

	if r.Prefix.Addr().IsLoopback() {
		route.Table, route.Type = unix.RT_TABLE_LOCAL, unix.RTN_LOCAL
	}
	if r.Pinned {
		route.Table, route.Protocol = unix.RT_TABLE_LOCAL, protoPinned
	}
	if r.Mark != 0 {
		route.Table = int(tableOf(r.Mark))
	}
	if r.Link == datapath.UnreachableLink {
		route.LinkIndex, route.Type = 0, unix.RTN_UNREACHABLE
	}

	switch {
	case r.Via.Is6() && r.Prefix.Addr().Is4():
		route.Via = &netlink.Via{AddrFamily: unix.AF_INET6, Addr: r.Via.AsSlice()}
	case r.Via.IsValid():
		route.Gw = r.Via.AsSlice()
	case route.Type == unix.RTN_UNICAST:
		route.Scope = netlink.SCOPE_LINK // so that it can resolve the gateway of another route
	}
	return route
}

// delRoute deletes a route regardless of its gateway.
func delRoute(n *netlink.Handle, r *netlink.Route) error {
	r.Gw, r.Via = nil, nil
	return n.RouteDel(r)
}

// Route is a kernel route, which need not be heddle's.
type Route struct {
	Prefix   netip.Prefix
	via      netip.Addr
	Link     int32 // interface index
	metric   int
	MTU      int    // path MTU known to the kernel, or 0 for the link's MTU
	Table    uint32 // unix.RT_TABLE_*
	protocol byte   // unix.RTPROT_*, protoHeddle or protoPinned
	Kind     byte   // unix.RTN_*

	// Source is the preferred source address, if the route has one.
	Source netip.Addr
}

// ParseRoute decodes a route from a dump or a notification.
func ParseRoute(b []byte) (r Route, ok bool) {
	if len(b) < unix.SizeofRtMsg {
		return r, false
	}

	head := nl.DeserializeRtMsg(b)
	r.Table, r.protocol, r.Kind = uint32(head.Table), head.Protocol, head.Type
	if head.Flags&unix.RTM_F_CLONED != 0 {
		// A cached path MTU inherits the protocol of its route, but belongs to the kernel.
		r.protocol = unix.RTPROT_UNSPEC
	}

	dst := netip.IPv4Unspecified()
	if head.Family == unix.AF_INET6 {
		dst = netip.IPv6Unspecified()
	}
	for t, v := range rawnl.Attributes(b[unix.SizeofRtMsg:]) {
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
			r.Link = int32(rawnl.U32(v))
		case unix.RTA_PRIORITY:
			r.metric = int(rawnl.U32(v))
		case unix.RTA_TABLE:
			r.Table = rawnl.U32(v)
		case unix.RTA_METRICS:
			r.MTU = int(rawnl.U32(rawnl.Attribute(v, unix.RTAX_MTU)))
		}
	}
	r.Prefix = netip.PrefixFrom(dst, int(head.Dst_len))
	return r, r.Prefix.IsValid()
}

// Connected reports whether r is the subnet route that the kernel adds for an address.
func (r *Route) Connected() bool {
	return r.protocol == unix.RTPROT_KERNEL && r.Kind == unix.RTN_UNICAST &&
		r.Table == unix.RT_TABLE_MAIN
}

// Ours reports whether heddle added the route.
func (r *Route) Ours() bool { return r.protocol == protoHeddle || r.isPinned() }

func (r *Route) isPinned() bool { return r.protocol == protoPinned && r.Table == unix.RT_TABLE_LOCAL }

// Row converts r, whose link has the given name, to a datapath.Route. It reports false if the route
// is not heddle's.
func (r *Route) Row(ns datapath.NS, link string) (row datapath.Route, ok bool) {
	if r.Kind == unix.RTN_UNREACHABLE {
		link = datapath.UnreachableLink
	}

	isUsualTable := r.Table == unix.RT_TABLE_MAIN || r.Table == unix.RT_TABLE_LOCAL
	isUsualKind := r.Kind == unix.RTN_UNICAST || r.Kind == unix.RTN_LOCAL || r.Kind == unix.RTN_UNREACHABLE
	row = datapath.Route{NS: ns, Link: link, Prefix: r.Prefix, Via: r.via, Metric: r.metric}
	row.Mark, row.Pinned = markOf(r.Table), r.isPinned()
	return row, r.Ours() && (isUsualTable || row.Mark != 0) && isUsualKind && link != ""
}

// Routes returns the routes in all tables of the namespace.
func (h *Conn) Routes() (all []Route, err error) {
	request := rawnl.Request(unix.RTM_GETROUTE, 0, new(nl.RtMsg).Serialize())
	err = h.Dump(request, func() { all = all[:0] }, func(b []byte) {
		if r, ok := ParseRoute(b); ok {
			all = append(all, r)
		}
	})
	if err != nil {
		return nil, fmt.Errorf("failed to list routes in %s: %w", h.File.Name(), err)
	}
	return all, nil
}

// RouteTo looks up the route to an address. It returns an error if there is none.
func (h *Conn) RouteTo(a netip.Addr) (r Route, err error) {
	if !a.IsValid() {
		return r, unix.EINVAL
	}
	head := nl.RtMsg{RtMsg: unix.RtMsg{Family: Family(a), Dst_len: uint8(a.BitLen())}}
	err = h.Get(rawnl.Request(unix.RTM_GETROUTE, 0, head.Serialize()).Bytes(unix.RTA_DST, a.AsSlice()),
		func(b []byte) { r, _ = ParseRoute(b) })
	return r, err
}
