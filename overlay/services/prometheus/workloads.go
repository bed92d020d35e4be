package prometheus

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/services"
)

// These labels, on a workload or else on one of its services, say where its metrics are.
const (
	labelPort = "heddle.metrics.port"
	labelPath = "heddle.metrics.path"
)

// defaultPort is the port of a workload without a label or a service, as in Prometheus's Docker discovery.
const defaultPort = 80

// endpoint is a workload in one network.
type endpoint struct {
	*overlay.Record
	network  string
	services []*services.Service // sorted by name
}

// Workloads returns a target for each workload in the scraper's networks, and a sorted list of problems.
func Workloads(scraper *zone.Client, nodes map[overlay.NodeID]Node) (groups []Group, problems []string) {
	// A workload in several networks is listed once, or sums would count it twice.
	chosen := map[string]endpoint{}
	for _, z := range scraper.Zones() {
		for _, e := range endpointsIn(scraper, z) {
			key := e.Workload + "/" + string(e.Owner)
			earlier, listed := chosen[key]
			if !listed || e.outranks(earlier) {
				chosen[key] = e
			}
		}
	}

	groups = []Group{}
	for _, key := range slices.Sorted(maps.Keys(chosen)) {
		e := chosen[key]
		g, err := e.group()
		if err != nil {
			problems = append(problems, err.Error())
			continue
		}
		g.describeNode(nodes[e.Owner])
		groups = append(groups, g)
	}
	slices.Sort(problems)
	return groups, problems
}

func endpointsIn(scraper *zone.Client, z *zone.Zone) (all []endpoint) {
	servicesOf := map[overlay.EndpointID][]*services.Service{}
	for _, s := range z.Services() {
		for _, b := range s.Backends {
			servicesOf[b.Endpoint] = append(servicesOf[b.Endpoint], s)
		}
	}

	for _, r := range scraper.Records(z) {
		if overlay.IsDetaching(r.Health) {
			continue
		}
		e := endpoint{Record: r, network: z.Name, services: servicesOf[r.Endpoint]}
		slices.SortFunc(e.services, func(a, b *services.Service) int { return cmp.Compare(a.Name, b.Name) })
		all = append(all, e)
	}
	return all
}

// outranks reports whether e says more about its workload than another of its endpoints.
func (e endpoint) outranks(other endpoint) bool {
	hasPort, otherHasPort := e.setting(labelPort) != "", other.setting(labelPort) != ""
	if hasPort != otherHasPort {
		return hasPort
	}
	return len(e.services) > 0 && len(other.services) == 0
}

// setting returns a label of the workload, or else of the first of its services that has it.
func (e endpoint) setting(label string) string {
	value := e.Labels[label]
	for _, s := range e.services {
		value = cmp.Or(value, s.Labels[label])
	}
	return value
}

func (e endpoint) port() (uint16, error) {
	if text := e.setting(labelPort); text != "" {
		port, err := strconv.ParseUint(text, 10, 16)
		if err != nil || port == 0 {
			return 0, fmt.Errorf("workload %s is not listed: invalid label %s=%.40q; use a port from 1 to 65535", e.Workload, labelPort, text)
		}
		return uint16(port), nil
	}

	for _, s := range e.services {
		for _, p := range s.KnownPorts() {
			if p.Proto == "tcp" {
				return p.Target, nil
			}
		}
	}
	return defaultPort, nil
}

func (e endpoint) group() (Group, error) {
	port, err := e.port()
	if err != nil {
		return Group{}, err
	}

	g := newGroup(netip.AddrPortFrom(e.IPs[0], port))
	if path := e.setting(labelPath); path != "" {
		g.Labels[pathLabel] = "/" + strings.TrimPrefix(path, "/")
	}
	g.setMeta("metrics_port", e.setting(labelPort))
	g.setMeta("workload", e.Workload)
	g.setMeta("network", e.network)
	g.setMetaList("tags", e.Tags)
	g.copyLabels("label_", e.Labels)

	var names []string
	for _, s := range e.services {
		names = append(names, s.Name)
	}
	g.setMeta("service", cmp.Or(names...))
	g.setMetaList("services", names)
	return g, nil
}
