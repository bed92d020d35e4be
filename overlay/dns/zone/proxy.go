package zone

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// LabelProxy marks a workload as a proxy that keeps its own list of backends. The value names the
// software, such as "traefik".
const LabelProxy = "heddle.proxy"

// LabelDiscovery, with the value "prometheus", lets a workload list the targets to scrape.
const LabelDiscovery = "heddle.discovery"

// IsTraefik reports whether the workload has asked for Traefik's routes.
func (e Endpoint) IsTraefik() bool { return e.Labels[LabelProxy] == "traefik" }

// IsPrometheus reports whether the workload has asked for Prometheus's targets.
func (e Endpoint) IsPrometheus() bool { return e.Labels[LabelDiscovery] == "prometheus" }

// Discoverers returns the namespaces of the local workloads that have asked for routes or targets.
func (t *Table) Discoverers() map[datapath.NS]bool {
	all := map[datapath.NS]bool{}
	for _, e := range t.local {
		if (e.IsTraefik() || e.IsPrometheus()) && t.zones[e.Network] != nil {
			all[e.Namespace] = true
		}
	}
	return all
}

// HasProxy reports whether the network has a proxy on any node. The zone may be nil.
func (z *Zone) HasProxy() bool {
	if z == nil {
		return false
	}

	isLocalProxy := func(e *Endpoint) bool { return e.Labels[LabelProxy] != "" }
	isRemoteProxy := func(c *overlay.Claim) bool { return c.Record.Labels[LabelProxy] != "" }
	return slices.ContainsFunc(z.local, isLocalProxy) || slices.ContainsFunc(z.claims, isRemoteProxy)
}

// Records returns the workloads in z that have an address.
func (c *Client) Records(z *Zone) (all []*overlay.Record) {
	for _, e := range z.local {
		r := e.record(c.table.self)
		r.Labels = e.Labels
		all = append(all, r)
	}
	for _, claim := range z.claims {
		if claim.Record.Owner != c.table.self {
			all = append(all, &claim.Record)
		}
	}

	return slices.DeleteFunc(all, func(r *overlay.Record) bool { return len(r.IPs) == 0 })
}
