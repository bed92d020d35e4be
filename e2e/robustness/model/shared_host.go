package model

import (
	"maps"
	"slices"
)

// HostTable is the value of a fill-conntrack step that fills the host's own table, not the network's.
const HostTable = "host"

// onFullDisk lists the events that must work while a host cannot write its state.
var onFullDisk = []string{"restart", "docker-stop", "docker-restart", "remove", "health", "stop-signal", "reload-firewall", "free-disk"}

// sharedHostEvents are what other software on a host does to heddle.
var sharedHostEvents = []event{
	{
		name: "fill-disk", weight: 6, takes: []string{"host"}, then: []string{"docker-restart", "docker-stop", "remove", "restart"},
		allowed: func(c *Cluster, s Step) bool {
			return len(names(c.Workloads, func(w Workload) bool { return w.Host == s.Host })) > 0
		},
		apply: func(c *Cluster, s Step) { c.FullDisk = s.Host },
	},
	{
		name: "free-disk", weight: 15, then: []string{"restart", "power-off"},
		allowed: func(c *Cluster, _ Step) bool { return c.FullDisk != "" },
		apply:   func(c *Cluster, _ Step) { c.FullDisk = "" },
	},
	{
		// The table has room again at the end of the step.
		name: "fill-conntrack", weight: 4, takes: []string{"host", "network"}, value: oneOf("", "", HostTable),
		allowed: func(c *Cluster, s Step) bool {
			return len(names(c.Workloads, func(w Workload) bool { return w.Host == s.Host && c.runs(w) && w.in(s.Network) })) > 0
		},
	},
	{
		name: "save-firewall", weight: 10, takes: []string{"host"}, then: []string{"attach", "service-allow", "power-off"},
		allowed: func(c *Cluster, _ Step) bool { return c.savedFirewall == "" },
		apply:   func(c *Cluster, s Step) { c.savedFirewall = s.Host },
	},
	{
		name: "reload-firewall", weight: 12, takes: []string{"host"},
		allowed: func(c *Cluster, s Step) bool { return c.savedFirewall == s.Host },
	},
}

// HostsWithSmallDisk returns the hosts whose disks the plan fills.
func (p Plan) HostsWithSmallDisk() (hosts []string) {
	for _, s := range p.Steps {
		if s.Event == "fill-disk" && !slices.Contains(hosts, s.Host) {
			hosts = append(hosts, s.Host)
		}
	}
	return hosts
}

// WithoutNewConnections keeps only the promises about open connections and isolation.
func (all Expectations) WithoutNewConnections() Expectations {
	relaxed := Expectations{}
	for path, e := range all {
		e.Promise = NoPromise
		relaxed[path] = e
	}
	return relaxed
}

// WithStaleFirewall returns what holds until a node has repaired its ruleset. Nothing does on the paths that
// its old rules translate.
func (c *Cluster) WithStaleFirewall(node string, all Expectations) Expectations {
	relaxed := maps.Clone(all)
	maps.DeleteFunc(relaxed, func(p Path, e Expectation) bool {
		isGateway := e.Source == node || e.Source == Floating
		return (p.Route == Published || p.Route == Outbound) && (c.Entry(p) == node || isGateway)
	})
	return relaxed
}
