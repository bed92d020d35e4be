//go:build linux

package doctor

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// DroppingRoute is a route that drops traffic from the host or from a local workload.
type DroppingRoute struct {
	Of, To string // descriptions of the sender and the destination
	Enter  string // see UnresponsiveWorkload; "" for the host
	Kind   string // the route type, as in ip-route(8)
	Prefix netip.Prefix
	Table  uint32
}

// findDroppingRoutes records the host's routes that drop traffic to each peer. It reads the routing
// table only once, because it may be large.
func (x kernelReader) findDroppingRoutes(peers []Peer) {
	var to []netip.Prefix
	of := map[netip.Prefix]int{}
	for i, p := range peers {
		for _, a := range []netip.Addr{p.Record.Control.Addr(), p.Record.DataPath()} {
			if at := netip.PrefixFrom(a, a.BitLen()); a.IsValid() && !overlay.IsRelayedAddr(a) && !slices.Contains(to, at) {
				to, of[at] = append(to, at), i
			}
		}
	}
	all, _ := x.kernel.BlackholeRoutes(datapath.NS{}, to...)
	for _, s := range all {
		p := &peers[of[s.To]]
		p.DroppingRoutes = append(p.DroppingRoutes, DroppingRoute{
			Of: "this host", To: p.Name, Kind: s.Kind, Prefix: s.Prefix, Table: s.Table,
		})
	}
}

// droppingRoutes returns the routes that drop a local workload's traffic to its own network. That
// includes the host's routes if the host is attached.
func (l workloadReader) droppingRoutes() (out []DroppingRoute) {
	for _, e := range l.endpoints {
		z := l.zones[e.NetworkID]
		if e.State != overlay.EndpointReady || z == nil {
			continue
		}
		var to []netip.Prefix
		for _, s := range z.Subnets {
			to = append(to, s.Prefix)
		}
		// A namespace that no longer exists has no routes.
		all, _ := l.kernel.BlackholeRoutes(datapath.NS{Path: e.Namespace}, to...)
		for _, s := range all {
			route := DroppingRoute{
				Of: e.Name, To: "network " + z.Name, Enter: enter(e.Namespace), Kind: s.Kind,
				Prefix: s.Prefix, Table: s.Table,
			}
			if !slices.Contains(out, route) { // one route may cover several subnets
				out = append(out, route)
			}
		}
	}
	return out
}

// peerRoutes reports the host's routes that drop traffic to other nodes.
func peerRoutes(c Cluster) (out findings) {
	for _, p := range c.Peers {
		out = append(out, routes(p.DroppingRoutes)...)
	}
	return out
}

func workloadRoutes(w Workloads) findings {
	return routes(w.DroppingRoutes).orGood("routes",
		"no route drops traffic to the networks used on this node")
}

// routes returns a finding for each dropping route.
func routes(all []DroppingRoute) (out findings) {
	for _, s := range all {
		ip, table := "ip", ""
		if s.Prefix.Addr().Is6() {
			ip = "ip -6"
		}
		if s.Table != mainTable {
			table = fmt.Sprintf(" table %d", s.Table)
		}
		route := fmt.Sprintf("%s %s%s", s.Kind, s.Prefix, table)
		out.add("routes", overlay.Problem, s.Enter+ip+" route del "+route,
			"the route `%s` drops traffic from %s to %s", route, s.Of, s.To)
	}
	return out
}

const mainTable = 254 // RT_TABLE_MAIN
