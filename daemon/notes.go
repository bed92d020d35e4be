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
	correctGuardNote(row)

	spec := overlay.NetworkSpec{Driver: row.Driver, Options: row.Options}
	sources := []netip.Addr{spec.Source(true), spec.Source(false)} // IPv4 and IPv6
	if !spec.IsReachedByRoutes() && !slices.ContainsFunc(sources, netip.Addr.IsValid) {
		return
	}

	for _, c := range row.IPAM.Config {
		spec.Subnets = append(spec.Subnets, overlay.Subnet{Prefix: c.Subnet})
	}
	found, _ := d.core.kernel.Links() // on error, the notes report the interfaces as missing
	links := overlay.HostLinks(found)

	for _, route := range spec.Ways(links) {
		row.Notes = append(row.Notes,
			"to reach this network from other hosts, add a route through this host on your router: "+route)
	}
	for _, source := range sources {
		if source.IsValid() && !links.Has(source) {
			row.Notes = append(row.Notes, fmt.Sprintf(
				"SNAT source address %s is not assigned to this host; workloads in this network get no replies from outside until it is",
				source))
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
	for _, state := range states {
		for _, n := range state.All() {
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
		for _, route := range routes {
			if route.Overlaps(c.Subnet) {
				row.Notes = append(row.Notes, rows.ShadowedRouteNote(c.Subnet, route, "this host"))
			}
		}
	}
}
