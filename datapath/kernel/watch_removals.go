package kernel

import (
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// decodeRemoval reports whether a notification is about the loss of an address or route that may be
// heddle's. The caller fills in the event's namespace.
func decodeRemoval(m syscall.NetlinkMessage) (datapath.RemovalEvent, bool) {
	switch m.Header.Type {
	case unix.RTM_DELADDR:
		addr, ok := rtnl.ParseAddr(m.Data)
		return datapath.RemovalEvent{Kind: datapath.RemovedAddress, Prefix: addr.Prefix}, ok
	case unix.RTM_DELROUTE:
		route, ok := rtnl.ParseRoute(m.Data)
		if route.Connected() {
			return datapath.RemovalEvent{Kind: datapath.RemovedSubnet, Prefix: route.Prefix}, ok
		}
		return routeRemoval(route), ok && route.Ours() && route.Table == unix.RT_TABLE_MAIN
	case unix.RTM_NEWROUTE:
		// The kernel sends no RTM_DELROUTE for a route that another one has replaced.
		if m.Header.Flags&unix.NLM_F_REPLACE != 0 {
			route, ok := rtnl.ParseRoute(m.Data)
			return routeRemoval(route), ok && !route.Ours() && route.Table == unix.RT_TABLE_MAIN
		}
	}
	return datapath.RemovalEvent{}, false
}

func routeRemoval(route rtnl.Route) datapath.RemovalEvent {
	row, _ := route.Row(datapath.NS{}, "")
	return datapath.RemovalEvent{Kind: datapath.RemovedRoute, Prefix: row.Prefix, Metric: row.Metric}
}
