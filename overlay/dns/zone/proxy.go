package zone

import (
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// LabelProxy marks a workload as a proxy that keeps its own list of backends. The value names the
// software, such as "traefik".
const LabelProxy = "heddle.proxy"

// LabelDiscovery, with the value "prometheus", lets a workload list the targets to scrape.
const LabelDiscovery = "heddle.discovery"

// DiscoveryLabels are the labels that let a workload read its networks. One endpoint's label counts for all.
var DiscoveryLabels = []string{LabelDiscovery, LabelProxy}

// LabelFromImage lists those of an endpoint's DiscoveryLabels that its container's image may have set.
const LabelFromImage = "runtime.image-labels"

// Readable returns the client with only the networks that a discovery label lets it read, and a problem for
// each of the others. A label from an image does not count under a policy.
func (c *Client) Readable(label string, hasLabel func(Endpoint) bool) (_ *Client, problems []string) {
	hasOwnLabel := func(e Endpoint) bool {
		return hasLabel(e) && !slices.Contains(strings.Fields(e.Labels[LabelFromImage]), label)
	}
	if slices.ContainsFunc(c.Endpoints, hasOwnLabel) {
		return c, nil
	}

	readable := *c
	readable.zones = nil
	for _, z := range c.zones {
		if z.Policy == nil {
			readable.zones = append(readable.zones, z)
			continue
		}
		problems = append(problems, fmt.Sprintf(
			"network %s is not listed for %s, because it has a policy and the label %s may come from the image; set the label only on the container",
			z.Name, c.Endpoints[0].Workload, label))
	}
	return &readable, problems
}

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
