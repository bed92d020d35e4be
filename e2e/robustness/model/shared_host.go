package model

import (
	"maps"
	"slices"
)

// HostTable is the value of a fill-conntrack step that fills the host's own table, not the network's.
const HostTable = "host"

// onFullDisk lists the events that must work while a host cannot write its state.
var onFullDisk = []string{"restart", "docker-stop", "docker-restart", "taken-port", "remove", "health", "stop-signal", "reload-firewall", "free-disk"}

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
	{
		// The value is the offset from the real time. A leader whose clock jumps may rotate the keys.
		name: "set-clock", takes: []string{"host"}, value: oneOf("-168h", "-10m", "2h", "8760h"), duringFault: true,
		apply: outdateBackup,
	},
}

// HostsOf returns the hosts on which an event happens, for those that need a preparation.
func (p Plan) HostsOf(event string) (hosts []string) {
	for _, s := range p.Steps {
		if s.Event == event && !slices.Contains(hosts, s.Host) {
			hosts = append(hosts, s.Host)
		}
	}
	return hosts
}

// addWrongClock adds some events while one host's clock is wrong. None is a join, which needs the right time.
func (g *generator) addWrongClock() {
	if !g.add("set-clock", Step{}) {
		return
	}
	onHost := Step{Host: g.plan.Steps[len(g.plan.Steps)-1].Host}
	g.add(pick(g.r, "restart", "power-off", "key-rotate"), onHost)
	g.try("repair")
	g.add("attach", onHost)
	g.plan.Steps = append(g.plan.Steps, Step{Event: "set-clock", Host: onHost.Host, Value: "0"})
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
