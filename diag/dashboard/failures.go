package dashboard

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/problem"
)

// addFailures marks the edges of the connections that keep failing, and adds what is missing from the map.
func (g graph) addFailures(all []problems.Entry) {
	for _, e := range all {
		for _, f := range e.Failures() {
			if e.Severity == problem.Advice && !f.IsGone {
				continue
			}

			network := g.networkID(f.Network)
			to := g.holderOf(network, f)
			if f.IsGone {
				to.Broken = cmp.Or(to.Broken, e.Text)
			}
			g.groups[to.ID], g.failing[problem.Destination(f.Network, f.Destination)] = to, to.ID

			for _, client := range f.Clients {
				if from := g.groupOf(g.byName[workloadName{network, client.Node, client.Name}]); from != nil {
					g.markFailing(from, to, f.Ports)
				}
			}
		}
	}
}

func (d directory) networkID(name string) overlay.NetworkID {
	for id, n := range d.networks {
		if n.Name == name {
			return id
		}
	}
	return ""
}

// holderOf returns the group behind a destination, which may be a new one.
func (d directory) holderOf(network overlay.NetworkID, f problem.Failure) *group {
	for _, s := range d.services {
		if s.NetworkID == network && slices.Contains(f.Holders, problem.Service(f.Network, s.Name)) {
			return d.groups[serviceGroupID(s.ID)]
		}
	}
	for _, h := range f.Holders {
		if own := d.groupOf(d.byName[workloadName{network, h.Node, h.Name}]); own != nil {
			return own
		}
	}

	a, err := netip.ParseAddr(f.Destination)
	isInside := f.IsGone || len(f.Holders) > 0 || err == nil && !d.isOutside(network, a)
	if !isInside && err == nil {
		return d.destinationFrom(network, a)
	}
	own := &group{ID: "dns:" + f.Destination, Name: f.Destination, Kind: kindExternal}
	if isInside {
		own.ID, own.Kind, own.Networks = "gone:"+string(network)+"/"+f.Destination, kindGone, []overlay.NetworkID{network}
	}
	return cmp.Or(d.groups[own.ID], own)
}

// markFailing marks the edges for some TCP ports or, without any, for the lookups.
func (g graph) markFailing(from, to *group, ports []uint16) {
	translated := g.services[string(to.Service)].Ports
	for _, port := range ports {
		if i := slices.IndexFunc(translated, func(p overlay.ServicePort) bool { return p.Proto == "tcp" && p.Port == port }); i >= 0 {
			port = translated[i].Target // edges have the backend's port
		}
		g.edge(from, to, fmt.Sprintf("%d/tcp", port)).Failing = true
	}
	if len(ports) == 0 {
		g.edge(from, to, flows.Flow{Proto: flows.ProtoLookup}.Service()).Failing = true
	}
}

// insideName is a name that the workloads of a network use for each other.
type insideName struct {
	network overlay.NetworkID
	name    string
}

// insideNames returns the names that have a holder, and those whose holder has gone. A policy denies their
// lookups only while they have none, which no rule would fix.
func insideNames(s Snapshot) map[insideName]bool {
	names := map[insideName]bool{}
	add := func(network overlay.NetworkID, name string, aliases []string) {
		for _, n := range append([]string{name}, aliases...) {
			names[insideName{network, n}] = true
		}
	}
	for _, e := range s.Endpoints {
		add(e.NetworkID, e.Name, e.Aliases)
	}
	for _, row := range s.Services {
		add(row.NetworkID, row.Name, row.Aliases)
	}

	for _, e := range s.Problems {
		for _, f := range e.Failures() {
			i := slices.IndexFunc(s.Networks, func(n overlay.NetworkRow) bool { return n.Name == f.Network })
			if f.IsGone && i >= 0 {
				add(s.Networks[i].ID, f.Destination, nil)
			}
		}
	}
	return names
}
