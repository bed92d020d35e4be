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
	kind, name string
	labels     map[string]string
	ports      []overlay.ServicePort
	servers    []netip.Addr // active backends
	lastResort bool         // its servers are used only if their service has no others
}

// Routes returns the configuration for a proxy, to be encoded as JSON, and a sorted list of
// problems. It covers the services and workloads in the proxy's networks.
func Routes(proxy *zone.Client) (config map[string]any, problems []string) {
	all, mismatches := sources(proxy)
	config, problems = merge(all)
	problems = append(problems, mismatches...)
	slices.Sort(problems)
	return config, problems
}

// sources returns the services and workloads that have route labels. Each is reached through the
// network that its label names, or else through the first network that it shares with the proxy. As
// in Traefik's Docker provider, a label that names none of the proxy's networks is only a warning.
func sources(proxy *zone.Client) (all []source, problems []string) {
	seen, skipped := map[string]bool{}, map[string]string{}
	for _, z := range proxy.Zones() {
		accept := func(id, name string, labels map[string]string) bool {
			if seen[id] || !slices.ContainsFunc(slices.Collect(maps.Keys(labels)), isRoute) {
				return false
			}
			in := cmp.Or(labels["traefik.swarm.network"], labels["traefik.docker.network"], z.Name)
			known := slices.ContainsFunc(proxy.Zones(), func(z *zone.Zone) bool { return z.Name == in })
			enabled, _ := strconv.ParseBool(labels[LabelEnable])
			if known && in != z.Name {
				if enabled {
					skipped[id] = fmt.Sprintf("%s has no routes: it has no working endpoint in network %q, which its network label names", name, in)
				}
				return false
			}
			if !known && enabled {
				problems = append(problems, fmt.Sprintf("%s has an invalid network label: the proxy is not in network %q; using network %s", name, in, z.Name))
			}
			seen[id] = true
			delete(skipped, id)
			return true
		}
		for _, s := range z.Services() {
			if !accept(string(cmp.Or(s.Origin, s.ID)), "service "+s.Name, s.Labels) {
				continue
			}
			src := source{"service", s.Name, s.Labels, s.KnownPorts(), nil, false}
			for _, b := range s.Backends {
				if b.Active {
					src.servers = append(src.servers, b.IPs[0])
				}
			}
			all = append(all, src)
		}
		for _, r := range proxy.HealthyRecords(z) {
			if accept(string(r.Owner)+"/"+r.Workload, "workload "+r.Workload, r.Labels) {
				all = append(all, source{"workload", r.Workload, r.Labels, nil, r.IPs[:1], proxy.IsLastResort(r)})
			}
		}
	}
	return all, slices.AppendSeq(problems, maps.Values(skipped))
}

// merge combines the elements of all sources. As in Traefik, elements with the same name must be
// equal, except that the servers of services are concatenated.
func merge(all []source) (config section, problems []string) {
	elements, servers := map[element]section{}, map[element][]section{}
	lastResort := map[element][]section{}
	first, conflicting := map[element]source{}, map[element]bool{}
	for _, src := range all {
		own, at, err := src.elements()
		if err != nil {
			problems = append(problems,
				fmt.Sprintf("%s %s has no routes: %v", src.kind, src.name, err))
		}
		for e, s := range own {
			if src.lastResort {
				lastResort[e] = append(lastResort[e], at[e]...)
			} else {
				servers[e] = append(servers[e], at[e]...)
			}
			if other, known := first[e]; !known {
				elements[e], first[e] = s, src
			} else if !conflicting[e] && !reflect.DeepEqual(s, elements[e]) {
				conflicting[e] = true
				problems = append(problems, fmt.Sprintf("traefik.%s.%s.%s is omitted: %s %s and %s %s define it differently; rename one", e.proto, e.kind, e.name,
					other.kind, other.name, src.kind, src.name))
			}
		}
	}
	config = section{}
	for e, s := range elements {
		if len(servers[e]) == 0 {
			servers[e] = lastResort[e]
		}
		if e.kind == "services" {
			subsection(s, "loadbalancer")["servers"] = servers[e]
		}
		if !conflicting[e] && (e.kind != "services" || len(servers[e]) > 0) {
			subsection(config, e.proto, e.kind)[e.name] = s
		} else if e.proto == "http" && e.kind == "services" { // so that Traefik responds with 503
			subsection(config, e.proto, e.kind, e.name, "loadbalancer")["passhostheader"] = "true"
		}
	}
	slices.Sort(problems)
	return config, problems
}

// elements returns a source's elements and the servers of its services. One invalid label disables
// them all, because it may be the one that requires authentication.
func (src source) elements() (map[element]section, map[element][]section, error) {
	if src.labels[LabelEnable] == Incomplete {
		return nil, nil, errors.New("its labels are too long for heddle; move some options to a service, or to Traefik's file provider")
	}
	if on, err := strconv.ParseBool(src.labels[LabelEnable]); err != nil {
		return nil, nil, errors.New("the label traefik.enable=true is missing")
	} else if !on {
		return nil, nil, nil
	}
	all, err := parse(src.labels)
	if err != nil {
		return nil, nil, err
	}
	for _, e := range sorted(all) {
		if e.kind == "routers" && all[e]["service"] == nil {
			if all[e]["service"], err = serviceFor(e, all); err != nil {
				return nil, nil, err
			}
		}
	}
	servers := map[element][]section{}
	for _, e := range sorted(all) {
		if e.kind == "services" {
			if servers[e], err = src.serversOf(e, subsection(all[e], "loadbalancer")); err != nil {
				return nil, nil, err
			}
		}
	}
	return all, servers, nil
}

func sorted(all map[element]section) []element {
	return slices.SortedFunc(maps.Keys(all), func(a, b element) int {
		return cmp.Or(cmp.Compare(a.proto, b.proto), cmp.Compare(a.name, b.name))
	})
}

// serviceFor returns the service for a router that names none: the only one, which is added if
// necessary. An added service is named after the router, because heddle services in two networks
// may have the same name.
func serviceFor(router element, all map[element]section) (name string, _ error) {
	for e := range all {
		if e.kind != "services" || e.proto != router.proto {
			continue
		}
		if name != "" {
			return "", fmt.Errorf("its labels define several services; select one with traefik.%s.routers.%s.service", router.proto, router.name)
		}
		name = e.name
	}
	if name == "" {
		name = router.name
		all[element{router.proto, "services", name}] = section{}
	}
	return name, nil
}

// serversOf removes the label-only option "server" from a load balancer, and returns the servers
// that it describes. The port defaults to the target of the source's first port with that protocol.
func (src source) serversOf(e element, balancer section) (servers []section, _ error) {
	server := subsection(balancer, "server")
	delete(balancer, "server")
	text, _ := server["port"].(string)
	for _, p := range src.ports {
		if p.Proto == strings.Replace(e.proto, "http", "tcp", 1) {
			text = cmp.Or(text, strconv.Itoa(int(p.Target)))
		}
	}
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil || port == 0 {
		return nil, fmt.Errorf("missing or invalid port; set the label traefik.%s.services.%s.loadbalancer.server.port to a number from 1 to 65535", e.proto, e.name)
	}
	scheme, _ := server["scheme"].(string)
	if !slices.Contains([]string{"", "http", "https", "h2c"}, scheme) {
		return nil, fmt.Errorf("unknown scheme %q; use http, https or h2c", scheme)
	}
	for _, ip := range src.servers {
		if at := netip.AddrPortFrom(ip, uint16(port)).String(); e.proto == "http" {
			servers = append(servers, section{"url": cmp.Or(scheme, "http") + "://" + at})
		} else {
			servers = append(servers, section{"address": at})
		}
	}
	return servers, nil
}
