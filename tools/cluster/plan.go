package main

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

const (
	manager = "manager"
	worker  = "worker"

	wantedManagers = 3
	maxClockOffset = time.Hour // the limit of `heddle join`
)

// plan is what a run has left to do.
type plan struct {
	hosts []host
	seed  host   // the manager that the others join, or the host that will create the cluster
	nodes []node // all of the cluster's, whether HOSTS names them or not

	upgrades []host // in order
	installs []host
	joins    []join // in order
	notes    []string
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

// makePlan returns the plan, or every reason against it.
func makePlan(hosts []host, seed host, nodes []node, upgrade bool) (plan, error) {
	p := plan{hosts: hosts, seed: seed, nodes: nodes}
	var errs []error
	for i, h := range hosts {
		errs = append(errs, p.checkHost(h, hosts[:i]))
		if !h.runsDaemon() {
			p.installs = append(p.installs, h)
		}
	}
	p.planJoins()
	if upgrade {
		errs = append(errs, p.planUpgrades())
	}

	for _, h := range slices.Concat(p.upgrades, p.installs) {
		for _, obstacle := range h.obstacles {
			errs = append(errs, fmt.Errorf("%s: %s", h.target, obstacle))
		}
	}
	return p, errors.Join(errs...)
}

func (p plan) checkHost(h host, earlier []host) error {
	twin := slices.IndexFunc(earlier, func(other host) bool { return other.Name == h.Name })
	offset := (h.clockOffset - p.seed.clockOffset).Abs()
	_, isListed := findNode(p.nodes, h.Name)
	switch {
	case twin >= 0:
		return fmt.Errorf("%s and %s have the same host name, %q; list each host once, or rename one with `hostnamectl set-hostname`", earlier[twin].target, h.target, h.Name)
	case isListed && !h.runsDaemon(): // with a daemon, it may be an interrupted join
		return fmt.Errorf("%s: the cluster already has a node named %q; rename the host, or run `heddle node rm %[2]s` if that node is gone", h.target, h.Name)
	case !h.Member && offset > maxClockOffset:
		return fmt.Errorf("%s: its clock differs from that of %s by %v; run `timedatectl set-ntp true` on both", h.target, p.seed.target, offset.Round(time.Minute))
	}
	return nil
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
}

// planUpgrades orders the hosts as the manual does: the workers, the managers, and last the leader.
func (p *plan) planUpgrades() error {
	var workers, followers, leader []host
	var errs []error
	for _, n := range p.nodes {
		i := slices.IndexFunc(p.hosts, func(h host) bool { return h.Member && h.Name == n.Name })
		switch {
		case !n.isUp() && (i >= 0 || n.Role == manager):
			errs = append(errs, fmt.Errorf("the %s %s is not ready; repair or remove it before an upgrade", n.Role, n.Name))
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
	return errors.Join(errs...)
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
