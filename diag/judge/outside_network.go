package judge

import (
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
)

// isOneOff reports whether `docker compose run` has created a workload. It runs another command than its
// service's, so the inherited health check and ports say nothing.
func isOneOff(labels map[string]string) bool { return labels[composelabel.OneOff] == "True" }

// Applicant is a running container whose label names a service.
type Applicant struct {
	Name, Workload string
	Engine         string // its command
	Project        string // of Compose, or ""
	Service        string
	Networks       []string // the heddle networks that it is in
}

// namesake is a network that has a service of some name, with the Compose projects that a node knows in it.
type namesake struct {
	network           string
	backends, members []string
}

// OutsideNetworks reports the containers that are in none of the networks that have their service.
func OutsideNetworks(applicants []Applicant, state *overlay.ClusterState, table *zone.Table) (all []problem.Problem) {
	if len(applicants) == 0 {
		return nil
	}
	networksOf := map[string][]overlay.Network{}
	for _, s := range state.Services.All() {
		if network, known := state.Network(s.Network); known {
			networksOf[s.Name] = append(networksOf[s.Name], network)
		}
	}

	for _, a := range applicants {
		if slices.ContainsFunc(networksOf[a.Service], func(n overlay.Network) bool { return slices.Contains(a.Networks, n.Name) }) {
			continue
		}
		var namesakes []namesake
		for _, n := range networksOf[a.Service] {
			namesakes = append(namesakes, namesakeIn(n, a.Service, table))
		}
		slices.SortFunc(namesakes, func(a, b namesake) int { return strings.Compare(a.network, b.network) })
		all = append(all, a.outside(namesakes)...)
	}
	return all
}

func namesakeIn(network overlay.Network, service string, table *zone.Table) namesake {
	n := namesake{network: network.Name}
	if table == nil || table.Zones()[network.ID] == nil { // a node has no records of a network that it does not use
		return n
	}
	for r := range table.Members(network.ID) {
		project := r.Labels[composelabel.Project]
		if project != "" {
			n.members = append(n.members, project)
		}
		if project != "" && r.Service == service {
			n.backends = append(n.backends, project)
		}
	}
	return n
}

// ownership says whether a service belongs to a container's project.
type ownership int

const (
	unknownOwner ownership = iota
	ownProject
	otherProject
)

func (n namesake) ownership(project string) ownership {
	isNamedAfter := func(project string) bool {
		return project != "" && (n.network == project || strings.HasPrefix(n.network, project+"_") || strings.HasSuffix(n.network, "-"+project))
	}
	switch {
	case slices.Contains(n.backends, project):
		return ownProject
	case len(n.backends) > 0:
		return otherProject
	case isNamedAfter(project):
		return ownProject
	case slices.ContainsFunc(n.members, isNamedAfter), strings.HasSuffix(n.network, "_default"):
		return otherProject
	}
	return unknownOwner
}

// outside describes a container that is in none of the networks that have its service. Projects reuse
// names such as web, and in another's network the container would get that project's requests.
func (a Applicant) outside(namesakes []namesake) []problem.Problem {
	var all []string
	by := map[ownership][]string{}
	for _, n := range namesakes {
		all = append(all, n.network)
		by[n.ownership(a.Project)] = append(by[n.ownership(a.Project)], n.network)
	}

	candidates, isCertain := by[ownProject], len(by[ownProject]) == 1
	if len(candidates) == 0 {
		hasProjectNetwork := a.Project != "" && len(a.Networks) > 0 // it may only lack the service
		candidates, isCertain = by[unknownOwner], len(all) == 1 && !hasProjectNetwork
	}

	subject := problem.Workload(a.Workload)
	switch {
	case len(all) == 0, len(candidates) == 0 && len(a.Networks) > 0: // see problem.UnknownService
		return nil
	case len(candidates) == 0:
		return []problem.Problem{problem.New(problem.OutsideNetwork, subject,
			"container %s names service %s, but is in no heddle network, and only other projects have such a service", a.Name, a.Service).
			Fix("add a network of its own project to the container's definition, and create the service in it")}
	}

	p := problem.New(problem.OutsideNetwork, subject,
		"container %s names service %s, but is not in its network %s", a.Name, a.Service, overlay.Several(candidates))
	if isCertain {
		return []problem.Problem{p.Fix("run `%s network connect %s %s`, and add the network to the container's definition", a.Engine, candidates[0], a.Name)}
	}
	return []problem.Problem{p.Fix("add the network of its own project to the container's definition, and create the service in it if it has none")}
}
