package rows

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// NodeAddr returns the address in a node's row. A node that counts as NATed only because it lacks
// the data path's address family is shown at its own address.
func NodeAddr(n overlay.Node, record overlay.NodeRecord, p overlay.Params) string {
	inClusterFamily := func(a netip.Addr) bool { return a.Is6() == p.DataPath6 }
	if n.NATed() && len(record.Addrs) > 0 && !slices.ContainsFunc(record.Addrs, inClusterFamily) {
		return netip.AddrPortFrom(record.Addrs[0], n.Control.Port()).String()
	}
	if record.NATed() { // a node that has just become reachable is not at its address yet
		return overlay.DisplayAddr(record.Control)
	}
	return overlay.DisplayAddr(n.Control)
}
