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

// remark notes at a network's row what this host's links mean for it.
func (d *Daemon) remark(row *overlay.NetworkRow) {
	s := overlay.NetworkSpec{Driver: row.Driver, Options: row.Options}
	sources := []netip.Addr{s.Source(true), s.Source(false)}
	if !s.IsReachedByRoutes() && !sources[0].IsValid() && !sources[1].IsValid() {
		return
	}
	for _, c := range row.IPAM.Config {
		s.Subnets = append(s.Subnets, overlay.Subnet{Prefix: c.Subnet})
	}
	found, _ := d.core.kernel.Links() // without them the notes say what is missing
	links := overlay.HostLinks(found)
	for _, way := range s.Ways(links) {
		row.Notes = append(row.Notes,
			"others reach it by a route through this host, which the site's router needs: "+way)
	}
	for _, a := range sources {
		if a.IsValid() && !links.Has(a) {
			row.Notes = append(row.Notes,
				fmt.Sprintf("this host has no address %s, behind which workloads of this network are to hide outside: until it has, nothing answers them there", a))
		}
	}
}

// remarkSubnets notes at the row of a network of this node's own what its subnets mean: which
// routes of the host its workloads do not see, and in which networks they can't be beside it.
func (d *Daemon) remarkSubnets(row *overlay.NetworkRow) {
	facts := []*overlay.Facts{localnet.Facts{Networks: d.core.own}.Facts()}
	if m := d.membership.current(); m != nil {
		facts = append(facts, m.facts())
	}
	var others []overlay.Network
	for _, f := range facts {
		for _, n := range f.All() {
			others = append(others, n)
		}
	}
	slices.SortFunc(others, func(a, b overlay.Network) int {
		return strings.Compare(a.Name, b.Name)
	})
	row.Notes = append(row.Notes, rows.Overlaps(d.ownNetwork(row.ID), others)...)
	if row.Driver != overlay.DriverBridge || row.Internal {
		return
	}
	routes, _ := d.core.kernel.Routes() // without them there is nothing to say
	for _, c := range row.IPAM.Config {
		for _, r := range routes {
			if r.Overlaps(c.Subnet) {
				row.Notes = append(row.Notes, rows.Hides(c.Subnet, r, "this host"))
			}
		}
	}
}
