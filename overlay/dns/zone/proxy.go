package zone

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// LabelProxy marks a workload as a proxy that keeps its own list of backends. The value names the
// software, such as "traefik".
const LabelProxy = "heddle.proxy"

// Proxies returns the local clients whose LabelProxy is software.
func (t *Table) Proxies(software string) (all []*Client) {
	for _, e := range t.local {
		if e.Labels[LabelProxy] == software && t.zones[e.Network] != nil {
			all = append(all, t.ClientIn(e.Namespace))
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
