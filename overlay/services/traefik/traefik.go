// Package traefik converts labels in the format of Traefik's Docker and Swarm providers to a
// configuration for its HTTP provider. It does no I/O.
//
// Traefik rejects a whole configuration if one option is invalid. Labels are therefore validated
// here, and an invalid one disables only the routes of the workload or service that has it.
package traefik

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services"
)

const (
	// LabelEnable must be true for the other labels to take effect.
	LabelEnable = "traefik.enable"
	// Incomplete is the value of LabelEnable if some of a container's labels did not fit into its
	// record.
	Incomplete = "incomplete"
)

// source is a service or a workload with its labels.
type source struct {
	subject problem.Subject
	labels  map[string]string
	ports   []overlay.ServicePort
	servers []netip.Addr  // active backends
	rank    services.Rank // of a workload
}

// Routes returns the configuration for a proxy, to be encoded as JSON, and a sorted list of
// problems. It covers the services and workloads in the proxy's networks.
func Routes(proxy *zone.Client, nodeName func(overlay.NodeID) string) (config map[string]any, problems []problem.Problem) {
	all, mismatches := sources(proxy, nodeName)
	config, problems = merge(all)
	problems = append(problems, mismatches...)
	slices.SortFunc(problems, byText)
	return config, problems
}

// sources returns the services and workloads that have route labels. Each is reached through the
// network that its label names, or else through the first network that it shares with the proxy. As
// in Traefik's Docker provider, a label that names none of the proxy's networks is only a warning.
func sources(proxy *zone.Client, nodeName func(overlay.NodeID) string) (all []source, problems []problem.Problem) {
	sel := networkSelector{proxy: proxy, accepted: map[string]bool{}, skipped: map[string]problem.Problem{}}
	for _, z := range proxy.Zones() {
		for _, s := range z.Services() {
			subject := problem.Service(z.Name, s.Name)
			if !sel.accept(z, string(cmp.Or(s.Origin, s.ID)), subject, s.Labels) {
				continue
			}
			src := source{subject: subject, labels: s.Labels, ports: s.KnownPorts(), servers: slices.Clone(s.External)}
			for _, b := range s.Backends {
				if b.Active {
					src.servers = append(src.servers, b.IPs[0])
				}
			}
			all = append(all, src)
		}

		for _, r := range proxy.Records(z) {
			if len(r.Labels) == 0 {
				continue
			}
			subject := problem.Subject{Kind: problem.KindWorkload, Name: r.Workload, Node: nodeName(r.Owner)}
			rank := proxy.Candidate(z, r).Rank()
			if !rank.Serves() || !sel.accept(z, string(r.Owner)+"/"+r.Workload, subject, r.Labels) {
				continue
			}
			all = append(all, source{
				subject: subject,
				labels:  r.Labels,
				servers: r.IPs[:1],
				rank:    rank,
			})
		}
	}
	return all, slices.AppendSeq(sel.problems, maps.Values(sel.skipped))
}

// networkSelector selects the one network through which a proxy reaches each source.
type networkSelector struct {
	proxy    *zone.Client
	accepted map[string]bool            // by source ID
	skipped  map[string]problem.Problem // the problem to report unless a later network is accepted
	problems []problem.Problem
}

// accept reports whether a source has route labels and is to be reached through z. Call it for the
// proxy's networks in order.
func (sel *networkSelector) accept(z *zone.Zone, id string, subject problem.Subject, labels map[string]string) bool {
	if sel.accepted[id] || !hasRoutes(labels) {
		return false
	}

	network := cmp.Or(labels["traefik.swarm.network"], labels["traefik.docker.network"], z.Name)
	hasProxy := slices.ContainsFunc(sel.proxy.Zones(), func(z *zone.Zone) bool { return z.Name == network })
	enabled, _ := strconv.ParseBool(labels[LabelEnable])
	if hasProxy && network != z.Name {
		if enabled {
			sel.skipped[id] = problem.New(problem.ProxyRoutes, subject,
				"%s %s has no routes: it has no working endpoint in network %q, which its network label names",
				subject.Kind, subject.Name, network)
		}
		return false
	}
	if !hasProxy && enabled {
		sel.problems = append(sel.problems, problem.New(problem.InvalidLabel, subject,
			"%s %s has an invalid network label: the proxy is not in network %q; using network %s",
			subject.Kind, subject.Name, network, z.Name).As(problem.Advice))
	}

	sel.accepted[id] = true
	delete(sel.skipped, id)
	return true
}

// mergedElement is an element as all sources together define it.
type mergedElement struct {
	options     section // as the first source defines them
	first       source
	conflicting bool // another source has different options

	servers []section     // of a service
	rank    services.Rank // of the last source that was merged
}

// outranks reports whether the element has no use for a source, because it has better ones.
func (m *mergedElement) outranks(e element, src source) bool {
	lacksServers := e.kind == "services" && len(m.servers) == 0
	return m.rank < src.rank && !lacksServers
}

// merge combines the elements of all sources. As in Traefik, elements with the same name must be
// equal, except that the servers of services are concatenated. An element that a source of a better rank
// defines is ignored, so that a broken new version of a container cannot disable the old one's routes.
func merge(all []source) (config section, problems []problem.Problem) {
	slices.SortStableFunc(all, func(a, b source) int { return cmp.Compare(a.rank, b.rank) })
	merged := map[element]*mergedElement{}
	for _, src := range all {
		elements, servers, err := src.elements()
		if err != nil {
			problems = append(problems, src.invalid(err))
			continue
		}

		for e, options := range elements {
			m := merged[e]
			if m != nil && m.outranks(e, src) {
				continue
			}
			if m == nil {
				m = &mergedElement{options: options, first: src}
				merged[e] = m
			} else if !m.conflicting && !reflect.DeepEqual(options, m.options) {
				m.conflicting = true
				problems = append(problems, problem.New(problem.ProxyRoutes, src.subject,
					"traefik.%s.%s.%s is omitted: %s %s and %s %s define it differently",
					e.proto, e.kind, e.name, m.first.subject.Kind, m.first.subject.Name, src.subject.Kind, src.subject.Name).Fix("rename one"))
			}

			m.servers = append(m.servers, servers[e]...)
			m.rank = src.rank
		}
	}

	config = section{}
	for e, m := range merged {
		m.addTo(config, e)
	}
	slices.SortFunc(problems, byText)
	return config, problems
}

// addTo adds the element to a configuration, unless it is conflicting or is a service without
// servers.
func (m *mergedElement) addTo(config section, e element) {
	isService := e.kind == "services"
	if m.conflicting || isService && len(m.servers) == 0 {
		if isService && e.proto == "http" { // an empty service makes Traefik respond with 503
			subsection(config, e.proto, e.kind, e.name, "loadbalancer")["passhostheader"] = "true"
		}
		return
	}

	if isService {
		subsection(m.options, "loadbalancer")["servers"] = m.servers
	}
	subsection(config, e.proto, e.kind)[e.name] = m.options
}

// elements returns a source's elements and the servers of its services. One invalid label disables
// them all, because it may be the one that requires authentication.
func (src source) elements() (map[element]section, map[element][]section, error) {
	if src.labels[LabelEnable] == Incomplete {
		return nil, nil, errors.New("its labels are too long for heddle; move some options to a service, or to Traefik's file provider")
	}
	enabled, err := strconv.ParseBool(src.labels[LabelEnable])
	if err != nil {
		return nil, nil, errNotEnabled
	}
	if !enabled {
		return nil, nil, nil
	}

	elements, err := parseLabels(src.labels)
	if err != nil {
		return nil, nil, err
	}

	for _, e := range sortedElements(elements) {
		if e.kind == "routers" && elements[e]["service"] == nil {
			if elements[e]["service"], err = serviceFor(e, elements); err != nil {
				return nil, nil, err
			}
		}
	}

	servers := map[element][]section{}
	for _, e := range sortedElements(elements) {
		if e.kind == "services" {
			if servers[e], err = src.serversOf(e, subsection(elements[e], "loadbalancer")); err != nil {
				return nil, nil, err
			}
		}
	}
	return elements, servers, nil
}

func sortedElements(elements map[element]section) []element {
	return slices.SortedFunc(maps.Keys(elements), func(a, b element) int {
		return cmp.Or(cmp.Compare(a.proto, b.proto), cmp.Compare(a.name, b.name))
	})
}

// serviceFor returns the service for a router that names none: the only one, which is added if
// necessary. An added service is named after the router, because heddle services in two networks
// may have the same name.
func serviceFor(router element, elements map[element]section) (name string, _ error) {
	for e := range elements {
		if e.kind != "services" || e.proto != router.proto {
			continue
		}
		if name != "" {
			return "", fmt.Errorf(
				"its labels define several services; select one with traefik.%s.routers.%s.service",
				router.proto, router.name)
		}
		name = e.name
	}

	if name == "" {
		name = router.name
		elements[element{proto: router.proto, kind: "services", name: name}] = section{}
	}
	return name, nil
}

// serversOf removes the label-only option "server" from a load balancer, and returns the servers
// that it describes. The port defaults to the target of the source's first port with that protocol.
func (src source) serversOf(e element, balancer section) (servers []section, _ error) {
	server := subsection(balancer, "server")
	delete(balancer, "server")

	portText, _ := server["port"].(string)
	transport := strings.Replace(e.proto, "http", "tcp", 1)
	for _, p := range src.ports {
		if p.Proto == transport {
			portText = cmp.Or(portText, strconv.Itoa(int(p.Target)))
		}
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil || port == 0 {
		return nil, fmt.Errorf(
			"missing or invalid port; set the label traefik.%s.services.%s.loadbalancer.server.port to a number from 1 to 65535",
			e.proto, e.name)
	}

	scheme, _ := server["scheme"].(string)
	if !slices.Contains([]string{"", "http", "https", "h2c"}, scheme) {
		return nil, fmt.Errorf("unknown scheme %q; use http, https or h2c", scheme)
	}

	for _, ip := range src.servers {
		addr := netip.AddrPortFrom(ip, uint16(port)).String()
		if e.proto == "http" {
			servers = append(servers, section{"url": cmp.Or(scheme, "http") + "://" + addr})
		} else {
			servers = append(servers, section{"address": addr})
		}
	}
	return servers, nil
}
