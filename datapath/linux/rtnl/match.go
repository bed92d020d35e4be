package rtnl

import (
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Gateway returns the route's gateway, or the zero value if it has none.
func (r *Route) Gateway() netip.Addr { return r.via }

// Match returns the table entry that routes a packet, once for each of its next hops. from may be
// zero. It returns an error if the packet has no route, or one that drops it.
func (h *Conn) Match(from, to netip.Addr) (paths []Route, err error) {
	head := nl.RtMsg{RtMsg: unix.RtMsg{
		Family: Family(to), Dst_len: uint8(to.BitLen()), Src_len: uint8(from.BitLen()), Flags: unix.RTM_F_FIB_MATCH,
	}}
	request := rawnl.Request(unix.RTM_GETROUTE, 0, head.Serialize()).Bytes(unix.RTA_DST, to.AsSlice())
	if from.IsValid() {
		request.Bytes(unix.RTA_SRC, from.AsSlice())
	}

	err = h.Get(request, func(b []byte) {
		if r, ok := ParseRoute(b); ok {
			paths = pathsOf(r, rawnl.Attribute(b[unix.SizeofRtMsg:], unix.RTA_MULTIPATH))
		}
	})
	if err == nil && len(paths) == 0 {
		err = unix.ENETUNREACH
	}
	return paths, err
}

// pathsOf returns a copy of r for each struct rtnexthop in multipath, or r itself if there is none.
func pathsOf(r Route, multipath []byte) (paths []Route) {
	if multipath == nil {
		return []Route{r}
	}

	for len(multipath) >= unix.SizeofRtNexthop {
		size := int(rawnl.U16(multipath))
		if size < unix.SizeofRtNexthop || size > len(multipath) {
			break
		}
		r.Link = int32(rawnl.U32(multipath[4:]))
		r.via, _ = netip.AddrFromSlice(rawnl.Attribute(multipath[unix.SizeofRtNexthop:size], unix.RTA_GATEWAY))
		paths = append(paths, r)
		multipath = multipath[size:]
	}
	return paths
}
