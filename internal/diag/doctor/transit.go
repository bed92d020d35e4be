//go:build linux

package doctor

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
)

// Transit is the cluster's IPv4 transit subnet, and what this host has in it.
type Transit struct {
	Configured netip.Prefix // unset in a cluster that was created by an older version
	Active     netip.Prefix
	Addrs      []netip.Addr // of the current nodes
	Outdated   []string     // nodes that support only overlay.LegacyTransitSubnet
	Overlaps   []hostinfo.Overlap
	Free       netip.Prefix // a replacement that overlaps nothing here; unset if none was found
}

func (m *Membership) transitSubnet() netip.Prefix {
	return m.ClusterState.Params.ActiveTransitSubnet(m.Gossip.Nodes())
}

func (m *Membership) readTransit(x kernelReader) Transit {
	t := Transit{Configured: m.ClusterState.Params.TransitSubnet, Active: m.transitSubnet()}
	for _, id := range slices.Sorted(maps.Keys(m.ClusterState.Nodes)) {
		n := m.ClusterState.Nodes[id]
		if a, fits := overlay.TransitAddr(t.Active, n.Number); fits {
			t.Addrs = append(t.Addrs, a)
		}
		if r, known := m.Gossip.Record(id); known && r.Hello.Level() < overlay.CoexistenceLevel {
			t.Outdated = append(t.Outdated, n.Name)
		}
	}
	if t.Overlaps, _ = x.kernel.Overlaps(t.Active); len(t.Overlaps) == 0 {
		return t
	}
	for _, p := range []netip.Prefix{overlay.DefaultTransitSubnet, netip.MustParsePrefix("246.104.0.0/16")} {
		if used, err := x.kernel.Overlaps(p); err == nil && len(used) == 0 {
			t.Free = p
			break
		}
	}
	return t
}

func transit(c Cluster) (out findings) {
	const name = "transit subnet"
	t := c.Transit
	if !t.Active.IsValid() {
		return nil
	}
	fix := "heddle update --transit-subnet CIDR"
	if t.Free.IsValid() {
		fix = "heddle update --transit-subnet " + t.Free.String()
	}
	fix += "   # on a manager"
	if len(t.Outdated) > 0 {
		fix += ", after upgrading " + overlay.Several(t.Outdated)
	}
	if t.Configured.IsValid() && t.Configured != t.Active {
		fix = upgrade + "   # on " + overlay.Several(t.Outdated)
		out.add(name, overlay.Warning, fix,
			"the cluster uses %s instead of %s, because the version on %s supports no other",
			t.Active, t.Configured, overlay.Several(t.Outdated))
	}
	var colliding, future []string
	for _, o := range t.Overlaps {
		what := fmt.Sprintf("the route to %s", o.Prefix)
		if o.Local {
			what = "the address " + o.Prefix.Addr().String()
		}
		if o.Link != "" {
			what += " on " + o.Link
		}
		if !o.Local && o.Table != mainTable {
			what += fmt.Sprintf(" in table %d", o.Table)
		}
		if slices.ContainsFunc(t.Addrs, o.Prefix.Contains) {
			colliding = append(colliding, what)
		} else {
			future = append(future, what)
		}
	}
	// A warning, because a route that covers a transit address need not lead to a host that has it.
	switch {
	case len(colliding) > 0:
		out.add(name, overlay.Warning, fix,
			"the nodes' transit addresses in %s collide with %s: a machine with such an address cannot use published ports, and workloads cannot reach it",
			t.Active, overlay.Several(colliding))
	case len(future) > 0:
		out.add(name, overlay.Warning, fix,
			"%s overlaps %s, which will collide with a transit address as more nodes join",
			t.Active, overlay.Several(future))
	}
	return out.orGood(name, "%s overlaps no address or route of this host", t.Active)
}
