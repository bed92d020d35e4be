package kernel

import (
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// decodeRemoval reports whether a notification is about the loss of an address or route that may be
// heddle's. The caller fills in the event's namespace.
func decodeRemoval(m syscall.NetlinkMessage) (e datapath.RemovalEvent, ok bool) {
	switch m.Header.Type {
	case unix.RTM_DELADDR:
		a, ok := rtnl.ParseAddr(m.Data)
		return datapath.RemovalEvent{Kind: datapath.RemovedAddress, Prefix: a.Prefix}, ok
	case unix.RTM_DELROUTE:
		r, ok := rtnl.ParseRoute(m.Data)
		if r.Connected() {
			return datapath.RemovalEvent{Kind: datapath.RemovedSubnet, Prefix: r.Prefix}, ok
		}
		return routeRemoval(r), ok && r.Ours() && r.Table == unix.RT_TABLE_MAIN
	case unix.RTM_NEWROUTE:
		// The kernel sends no RTM_DELROUTE for a route that another one has replaced.
		if m.Header.Flags&unix.NLM_F_REPLACE != 0 {
			r, ok := rtnl.ParseRoute(m.Data)
			return routeRemoval(r), ok && !r.Ours() && r.Table == unix.RT_TABLE_MAIN
		}
	}
	return e, false
}

func routeRemoval(r rtnl.Route) datapath.RemovalEvent {
	row, _ := r.Row(datapath.NS{}, "")
	return datapath.RemovalEvent{Kind: datapath.RemovedRoute, Prefix: row.Prefix, Metric: row.Metric}
}
