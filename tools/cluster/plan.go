package main

import (
	"fmt"
	"net/netip"
	"slices"
)

const (
	manager = "manager"
	worker  = "worker"

	wantedManagers = 3
)

// plan is what a run has left to do.
type plan struct {
	hosts []host
	seed  host   // the manager that the others join, or the host that will create the cluster
	nodes []node // all of the cluster's, whether HOSTS names them or not

	upgrades []host // in order
	installs []host
	joins    []join   // in order
	notes    []string // about the result

	advertise    selector
	addresses    map[string]netip.Addr // that the nodes advertise, by target
	routeSources []netip.Addr          // from which they connect to each other

	refusals []error
	remarks  []string // to read before the first change
}

type join struct {
	host
	role string
}

// chooseSeed returns a manager, or the first host if none of them is in a cluster.
func chooseSeed(hosts []host) (host, error) {
	members := slices.DeleteFunc(slices.Clone(hosts), func(h host) bool { return !h.Member })
	if len(members) == 0 {
		return hosts[0], nil
	}

	first := members[0]
	for _, h := range members {
		if h.Cluster != first.Cluster {
			return host{}, fmt.Errorf("%s is in cluster %.12s, but %s is in %.12s; remove one of them from HOSTS, or run `heddle leave` on it",
				first.target, first.Cluster, h.target, h.Cluster)
		}
	}
	i := slices.IndexFunc(members, func(h host) bool { return h.Role == manager })
	if i < 0 {
		return host{}, fmt.Errorf("%s is a worker in cluster %.12s; add one of that cluster's managers to HOSTS", first.target, first.Cluster)
	}
	return members[i], nil
}

// makePlan returns the plan, with every reason against it that the hosts' reports show.
func makePlan(hosts []host, seed host, nodes []node, upgrade bool) plan {
	p := plan{hosts: hosts, seed: seed, nodes: nodes, addresses: map[string]netip.Addr{}}
	for i, h := range hosts {
		p.checkHost(h, hosts[:i])
		if h.err == nil && !h.runsDaemon() {
			p.installs = append(p.installs, h)
		}
		if n, ok := findNode(nodes, h.Name); ok && h.Member && n.address().IsValid() {
			p.addresses[h.target] = n.address()
		}
	}
	p.planJoins()
	p.checkQuorum()
	if upgrade {
		p.checkLevels()
		p.planUpgrades()
	}

	for _, h := range slices.Concat(p.upgrades, p.installs) {
		for _, obstacle := range h.obstacles {
			p.refuse("%s: %s", h.target, obstacle)
		}
	}
	return p
}

// roleOf returns the role that a host has, or will have.
func (p plan) roleOf(h host) string {
	if i := slices.IndexFunc(p.joins, func(j join) bool { return j.target == h.target }); i >= 0 {
		return p.joins[i].role
	}
	return h.Role
}

// planJoins makes managers of the new hosts among the first three, but only if the cluster then has
// three. Two managers tolerate no more failures than one.
func (p *plan) planJoins() {
	var candidates []int
	size, managers := len(p.nodes), 0
	for _, n := range p.nodes {
		if n.Role == manager {
			managers++
		}
	}

	for i, h := range p.hosts {
		if h.Member {
			continue
		}
		if admitted, ok := findNode(p.nodes, h.Name); ok {
			p.joins = append(p.joins, join{h, admitted.Role})
			continue
		}
		size++
		role := worker
		if h.target == p.seed.target {
			role, managers = manager, 1
		} else if i < wantedManagers {
			candidates = append(candidates, len(p.joins))
		}
		p.joins = append(p.joins, join{h, role})
	}

	if missing := max(0, wantedManagers-managers); missing <= len(candidates) {
		for _, i := range candidates[:missing] {
			p.joins[i].role = manager
		}
	} else if size >= wantedManagers {
		p.notes = append(p.notes, "the cluster has fewer than three managers; to tolerate the loss of one, run `heddle node promote`")
	}

	// A host that could not be inspected has counted as new, so that the others are checked for their likely roles.
	p.joins = filter(p.joins, func(j join) bool { return j.err == nil })
}

// planUpgrades orders the hosts as the manual does: the workers, the managers, and last the leader.
func (p *plan) planUpgrades() {
	var workers, followers, leader []host
	for _, n := range p.nodes {
		i := slices.IndexFunc(p.hosts, func(h host) bool { return h.Member && h.Name == n.Name })
		switch {
		case !n.isUp() && (i >= 0 || n.Role == manager):
			p.refuse("the %s %s is not ready; repair or remove it before an upgrade", n.Role, n.Name)
		case i < 0:
			p.notes = append(p.notes, fmt.Sprintf("%s is not in HOSTS, so it still runs %s", n.Name, n.Version))
		case n.ManagerStatus == "Leader":
			leader = append(leader, p.hosts[i])
		case n.Role == manager:
			followers = append(followers, p.hosts[i])
		default:
			workers = append(workers, p.hosts[i])
		}
	}
	p.upgrades = slices.Concat(workers, followers, leader)
}

// packages returns what has to be built.
func (p plan) packages() (architectures, formats []string) {
	for _, h := range slices.Concat(p.upgrades, p.installs) {
		architectures, formats = append(architectures, h.arch), append(formats, h.format)
	}
	slices.Sort(architectures)
	slices.Sort(formats)
	return slices.Compact(architectures), slices.Compact(formats)
}

func findNode(nodes []node, name string) (node, bool) {
	i := slices.IndexFunc(nodes, func(n node) bool { return n.Name == name })
	if i < 0 {
		return node{}, false
	}
	return nodes[i], true
}
