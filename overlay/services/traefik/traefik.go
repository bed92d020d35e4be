// Package traefik makes what Traefik's HTTP provider reads out of labels, as they are written for
// its Docker and Swarm providers. It is pure.
//
// Traefik refuses a whole configuration for one option that it can't read. So labels are checked
// here, and a wrong one costs the routes of what carries it alone.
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
	// LabelEnable must be true for the other labels to count.
	LabelEnable = "traefik.enable"
	// Incomplete is its value where some of a container's labels did not fit into its record.
	Incomplete = "incomplete"
)

// source is a service or a workload with its labels.
type source struct {
	kind, name string
	labels     map[string]string
	ports      []overlay.ServicePort
	servers    []netip.Addr // in rotation
}

// Routes is the configuration for a proxy, from what is in its networks, to be sent as JSON; and a
// sorted list of problems.
func Routes(proxy *zone.Asker) (config map[string]any, problems []string) {
	all, mismatches := sources(proxy)
	config, problems = merge(all)
	problems = append(problems, mismatches...)
	slices.Sort(problems)
	return config, problems
}

// sources returns the services and workloads that have route labels. Each is reached through the
// network that its label names, or else through the first network that it shares with the proxy. As
// in Traefik's Docker provider, a label that names none of the proxy's networks is only a warning.
func sources(proxy *zone.Asker) (all []source, problems []string) {
	seen, skipped := map[string]bool{}, map[string]string{}
	for _, z := range proxy.Zones() {
		counts := func(id, name string, labels map[string]string) bool {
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
			if !counts(string(cmp.Or(s.Origin, s.ID)), "service "+s.Name, s.Labels) {
				continue
			}
			from := source{"service", s.Name, s.Labels, s.KnownPorts(), nil}
			for _, b := range s.Backends {
				if b.Used {
					from.servers = append(from.servers, b.IPs[0])
				}
			}
			all = append(all, from)
		}
		for _, r := range proxy.Working(z) {
			if counts(string(r.Owner)+"/"+r.Workload, "workload "+r.Workload, r.Labels) {
				all = append(all, source{"workload", r.Workload, r.Labels, nil, r.IPs[:1]})
			}
		}
	}
	return all, slices.AppendSeq(problems, maps.Values(skipped))
}

// merge joins the elements of all sources. Those of one name must be equal, as for Traefik itself;
// the servers of services add up.
func merge(all []source) (config section, problems []string) {
	elements, servers := map[element]section{}, map[element][]section{}
	first, disputed := map[element]source{}, map[element]bool{}
	for _, from := range all {
		own, at, err := from.elements()
		if err != nil {
			problems = append(problems,
				fmt.Sprintf("%s %s has no routes: %v", from.kind, from.name, err))
		}
		for e, s := range own {
			servers[e] = append(servers[e], at[e]...)
			if other, known := first[e]; !known {
				elements[e], first[e] = s, from
			} else if !disputed[e] && !reflect.DeepEqual(s, elements[e]) {
				disputed[e] = true
				problems = append(problems, fmt.Sprintf("traefik.%s.%s.%s is left out: %s %s and %s %s say different things of it; rename one", e.proto, e.kind, e.name,
					other.kind, other.name, from.kind, from.name))
			}
		}
	}
	config = section{}
	for e, s := range elements {
		if e.kind == "services" {
			below(s, "loadbalancer")["servers"] = servers[e]
		}
		if !disputed[e] && (e.kind != "services" || len(servers[e]) > 0) {
			below(config, e.proto, e.kind)[e.name] = s
		} else if e.proto == "http" && e.kind == "services" { // so that Traefik answers 503
			below(config, e.proto, e.kind, e.name, "loadbalancer")["passhostheader"] = "true"
		}
	}
	slices.Sort(problems)
	return config, problems
}

// elements are those of a source, with the servers of its services. One wrong label costs all of
// them: it may be the one that asks for a password.
func (from source) elements() (map[element]section, map[element][]section, error) {
	if from.labels[LabelEnable] == Incomplete {
		return nil, nil, errors.New("its labels are too long for heddle; move some options to a service, or to Traefik's file provider")
	}
	if on, err := strconv.ParseBool(from.labels[LabelEnable]); err != nil {
		return nil, nil, errors.New("it lacks the label traefik.enable=true")
	} else if !on {
		return nil, nil, nil
	}
	all, err := parse(from.labels)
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
			if servers[e], err = from.serversOf(e, below(all[e], "loadbalancer")); err != nil {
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

// serviceFor names the service of a router that names none: the only one, which is added if need
// be. That is called as the router, since services of two networks may have one name.
func serviceFor(router element, all map[element]section) (name string, _ error) {
	for e := range all {
		if e.kind != "services" || e.proto != router.proto {
			continue
		}
		if name != "" {
			return "", fmt.Errorf("its labels have several services; say which by traefik.%s.routers.%s.service", router.proto, router.name)
		}
		name = e.name
	}
	if name == "" {
		name = router.name
		all[element{router.proto, "services", name}] = section{}
	}
	return name, nil
}

// serversOf takes the option "server", which only labels have, out of a load balancer and makes
// servers of it. The port is otherwise the target of the source's first one.
func (from source) serversOf(e element, balancer section) (servers []section, _ error) {
	server := below(balancer, "server")
	delete(balancer, "server")
	text, _ := server["port"].(string)
	for _, p := range from.ports {
		if p.Proto == strings.Replace(e.proto, "http", "tcp", 1) {
			text = cmp.Or(text, strconv.Itoa(int(p.Target)))
		}
	}
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil || port == 0 {
		return nil, fmt.Errorf("say at which port, of 1 to 65535, it listens by the label traefik.%s.services.%s.loadbalancer.server.port", e.proto, e.name)
	}
	scheme, _ := server["scheme"].(string)
	if !slices.Contains([]string{"", "http", "https", "h2c"}, scheme) {
		return nil, fmt.Errorf("scheme %q is unknown; use http, https or h2c", scheme)
	}
	for _, ip := range from.servers {
		if at := netip.AddrPortFrom(ip, uint16(port)).String(); e.proto == "http" {
			servers = append(servers, section{"url": cmp.Or(scheme, "http") + "://" + at})
		} else {
			servers = append(servers, section{"address": at})
		}
	}
	return servers, nil
}
