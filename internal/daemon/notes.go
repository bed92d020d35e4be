//go:build linux

package daemon

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
	"github.com/heddle-net/heddle/overlay/calls/rows"
)

// addHostNotes adds notes about the routes and source addresses that a network needs on this host.
func (d *Daemon) addHostNotes(row *overlay.NetworkRow) {
	s := overlay.NetworkSpec{Driver: row.Driver, Options: row.Options}
	sources := []netip.Addr{s.Source(true), s.Source(false)}
	if !s.IsReachedByRoutes() && !sources[0].IsValid() && !sources[1].IsValid() {
		return
	}
	for _, c := range row.IPAM.Config {
		s.Subnets = append(s.Subnets, overlay.Subnet{Prefix: c.Subnet})
	}
	found, _ := d.core.kernel.Links() // on error, the notes report the interfaces as missing
	links := overlay.HostLinks(found)
	for _, route := range s.Ways(links) {
		row.Notes = append(row.Notes,
			"to reach this network from other hosts, add a route through this host on your router: "+route)
	}
	for _, a := range sources {
		if a.IsValid() && !links.Has(a) {
			row.Notes = append(row.Notes,
				fmt.Sprintf("SNAT source address %s is not assigned to this host; workloads in this network get no replies from outside until it is", a))
		}
	}
}

// addSubnetNotes adds notes about a node-local network's subnets: which other networks they
// overlap, and which host routes they hide from workloads.
func (d *Daemon) addSubnetNotes(row *overlay.NetworkRow) {
	states := []*overlay.ClusterState{localnet.StateSource{Networks: d.core.localNets}.State()}
	if m := d.membership.current(); m != nil {
		states = append(states, m.state())
	}
	var others []overlay.Network
	for _, f := range states {
		for _, n := range f.All() {
			others = append(others, n)
		}
	}
	slices.SortFunc(others, func(a, b overlay.Network) int {
		return strings.Compare(a.Name, b.Name)
	})
	row.Notes = append(row.Notes, rows.Overlaps(d.localNetwork(row.ID), others)...)
	if row.Driver != overlay.DriverBridge || row.Internal {
		return
	}
	routes, _ := d.core.kernel.Routes() // on error, there is nothing to report
	for _, c := range row.IPAM.Config {
		for _, r := range routes {
			if r.Overlaps(c.Subnet) {
				row.Notes = append(row.Notes, rows.ShadowedRouteNote(c.Subnet, r, "this host"))
			}
		}
	}
}
