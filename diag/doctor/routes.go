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
	From, To string // descriptions of the sender and the destination
	Enter    string // see UnresponsiveWorkload; "" for the host
	Kind     string // the route type, as in ip-route(8)
	Prefix   netip.Prefix
	Table    uint32
}

// findDroppingRoutes records the host's routes that drop traffic to each peer. It reads the routing
// table only once, because it may be large.
func (kr kernelReader) findDroppingRoutes(peers []Peer) {
	var destinations []netip.Prefix
	peerAt := map[netip.Prefix]*Peer{}
	for i, p := range peers {
		for _, addr := range []netip.Addr{p.Record.Control.Addr(), p.Record.DataPath()} {
			to := netip.PrefixFrom(addr, addr.BitLen())
			if addr.IsValid() && !overlay.IsRelayedAddr(addr) && peerAt[to] == nil {
				destinations = append(destinations, to)
				peerAt[to] = &peers[i]
			}
		}
	}

	blackholes, _ := kr.kernel.BlackholeRoutes(datapath.NS{}, destinations...)
	for _, r := range blackholes {
		p := peerAt[r.To]
		p.DroppingRoutes = append(p.DroppingRoutes, DroppingRoute{
			From: "this host", To: p.Name, Kind: r.Kind, Prefix: r.Prefix, Table: r.Table,
		})
	}
}

// droppingRoutes returns the routes that drop a local workload's traffic to its own network. That
// includes the host's routes if the host is attached.
func (wr workloadReader) droppingRoutes() (all []DroppingRoute) {
	for _, e := range wr.endpoints {
		z := wr.zones[e.NetworkID]
		if e.State != overlay.EndpointReady || z == nil {
			continue
		}

		// A namespace that no longer exists has no routes.
		blackholes, _ := wr.kernel.BlackholeRoutes(datapath.NS{Path: e.Namespace}, prefixesOf(z.Subnets)...)
		for _, r := range blackholes {
			route := DroppingRoute{
				From:   e.Name,
				To:     "network " + z.Name,
				Enter:  Enter(e.Namespace),
				Kind:   r.Kind,
				Prefix: r.Prefix,
				Table:  r.Table,
			}
			if !slices.Contains(all, route) { // one route may cover several subnets
				all = append(all, route)
			}
		}
	}
	return all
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
	for _, r := range all {
		ip, table := "ip", ""
		if r.Prefix.Addr().Is6() {
			ip = "ip -6"
		}
		if r.Table != mainTable {
			table = fmt.Sprintf(" table %d", r.Table)
		}

		route := fmt.Sprintf("%s %s%s", r.Kind, r.Prefix, table)
		out.add("routes", overlay.Problem, r.Enter+ip+" route del "+route,
			"the route `%s` drops traffic from %s to %s", route, r.From, r.To)
	}
	return out
}

const mainTable = 254 // RT_TABLE_MAIN
