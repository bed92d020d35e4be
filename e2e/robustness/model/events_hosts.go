package model

import "slices"

// Survivor is the manager that is left in a recovery, and LostManagers are reinstalled after it.
const Survivor = "n2"

var LostManagers = []string{"n1", "n3"}

var signals = oneOf("term", "kill")

var hostEvents = []event{
	{
		// Nothing may change, not even in the middle.
		name: "restart", weight: 14, takes: []string{"host"}, value: signals, duringFault: true,
		allowed: canRestartDaemon,
	},
	{
		name: "upgrade", takes: []string{"host"}, withRelease: true,
		allowed: func(c *Cluster, s Step) bool { return c.Hosts[s.Host].Old },
		apply:   editHost(func(h *Host) { h.Old = false }),
	},
	{
		name: "stop", weight: 5, takes: []string{"host"}, value: signals, then: duringOutage,
		apply: editHost(func(h *Host) { h.Fault = DaemonStopped }),
	},
	{
		name: "stop-managers", weight: 2, value: signals, then: []string{"downtime", "restart"},
		apply: func(c *Cluster, _ Step) {
			for _, name := range c.Managers() {
				edit(c.Hosts, name, func(h *Host) { h.Fault = DaemonStopped })
			}
		},
	},
	{
		name: "partition", weight: 3, takes: []string{"host"}, then: duringOutage,
		apply: editHost(func(h *Host) { h.Fault = Partitioned }),
	},
	{
		name: "power-off", weight: 4, takes: []string{"host"}, then: append([]string{"repair"}, duringOutage...),
		apply: func(c *Cluster, s Step) { c.cutPower(s.Host) },
	},
	{
		// The faults last until every failure detector has noticed them.
		name: "downtime", weight: 5, then: []string{"restart", "repair"}, duringFault: true,
		allowed: func(c *Cluster, _ Step) bool { return len(c.Impaired()) > 0 },
	},
	{
		name: "repair", weight: 30, then: []string{"reattach", "docker-restart"}, duringFault: true,
		allowed: func(c *Cluster, _ Step) bool { return len(c.Impaired()) > 0 },
		interrupt: func(c *Cluster, _ Step) { // a host boots with the state that it had saved
			c.catchingUp = true
			for _, name := range names(c.Hosts, func(h Host) bool { return h.Fault == PoweredOff }) {
				edit(c.Hosts, name, func(h *Host) { h.Fault = DaemonStopped })
			}
			c.powerOff(c.RemovedHosts()...)
		},
		apply: func(c *Cluster, _ Step) {
			for _, name := range c.RemovedHosts() {
				c.replace(name)
			}
			for name, h := range c.Hosts {
				c.Hosts[name] = Host{Manager: h.Manager, Old: h.Old, Drained: h.Drained}
			}
		},
	},
	{
		// The value says who runs `node drain`, or that a manager runs `node update`.
		name: "drain", weight: 5, takes: []string{"host"}, value: oneOf("itself", "manager", "update"),
		then:    []string{"power-off", "power-off", "dockerd-restart", "docker-restart", "activate"},
		allowed: func(c *Cluster, _ Step) bool { return !c.hasDrainedHost() },
		apply:   editHost(func(h *Host) { h.Drained = true }),
	},
	{
		name: "activate", weight: 15, takes: []string{"host"}, value: oneOf("manager", "manager", "update"),
		allowed: func(c *Cluster, s Step) bool { return c.Hosts[s.Host].Drained },
		apply:   editHost(func(h *Host) { h.Drained = false }),
	},
	{
		name: "promote", weight: 1, takes: []string{"host"},
		allowed: func(c *Cluster, s Step) bool {
			return !c.Hosts[s.Host].Manager && s.Host != NATedNode && len(c.Managers()) < 3
		},
		apply: changeRole(true),
	},
	{
		name: "demote", weight: 1, takes: []string{"host"}, then: []string{"promote"},
		allowed: func(c *Cluster, s Step) bool { return c.Hosts[s.Host].Manager && len(c.Managers()) > 1 },
		apply:   changeRole(false),
	},
	{name: "key-rotate", weight: 3, takes: []string{"host"}, apply: outdateBackup},
	{name: "ca-rotate", weight: 1, apply: outdateBackup},
	{
		name: "backup", weight: 3, withRelease: true,
		allowed: func(c *Cluster, _ Step) bool { return len(c.Managers()) == 1 && !c.hasBackup && !c.hasDrainedHost() },
		apply:   func(c *Cluster, _ Step) { c.hasBackup = true },
	},
	{
		// The only manager loses its Raft log. The nodes know what has changed since the backup,
		// except for objects that none of them uses.
		name: "restore", weight: 6,
		allowed: func(c *Cluster, _ Step) bool { return c.hasBackup && c.allInUse() && !c.hasDrainedHost() },
		apply:   outdateBackup,
	},
	{
		name: "recover", weight: 1, then: []string{"promote"},
		allowed: func(c *Cluster, _ Step) bool {
			return slices.Equal(c.Managers(), Nodes[:3]) && c.canReplace(LostManagers...)
		},
		interrupt: func(c *Cluster, _ Step) { c.powerOff(LostManagers...) },
		apply:     func(c *Cluster, _ Step) { c.replace(LostManagers...) },
	},
	{
		// A worker leaves, or is lost and removed, and then joins as a new node.
		name: "rejoin", weight: 2, takes: []string{"host"}, value: oneOf("leave", "lost"), then: []string{"attach"},
		allowed:   func(c *Cluster, s Step) bool { return !c.Hosts[s.Host].Manager && c.canReplace(s.Host) },
		interrupt: func(c *Cluster, s Step) { c.powerOff(s.Host) },
		apply:     func(c *Cluster, s Step) { c.replace(s.Host) },
	},
}

func editHost(change func(*Host)) func(*Cluster, Step) {
	return func(c *Cluster, s Step) { edit(c.Hosts, s.Host, change) }
}

func changeRole(manager bool) func(*Cluster, Step) {
	return func(c *Cluster, s Step) {
		edit(c.Hosts, s.Host, func(h *Host) { h.Manager = manager })
		c.hasBackup = false
	}
}

func outdateBackup(c *Cluster, _ Step) { c.hasBackup = false }

// allInUse reports whether every network, and every service in each of its networks, has a
// running workload.
func (c *Cluster) allInUse() bool {
	for name, s := range c.Services {
		if slices.ContainsFunc(s.Networks, func(network string) bool { return len(c.Backends(name, network)) == 0 }) {
			return false
		}
	}
	for name, n := range c.Networks {
		isUsed := len(names(c.Workloads, func(w Workload) bool { return c.runs(w) && w.in(name) })) > 0
		if !isUsed && n != New(c.Features).Networks[name] {
			return false
		}
	}
	return true
}

// canReplace reports whether the hosts have nothing that the user would first have to move.
func (c *Cluster) canReplace(hosts ...string) bool {
	isGateway := len(names(c.Networks, func(n Network) bool { return slices.Contains(hosts, n.Egress.Gateway) })) > 0
	return !isGateway && !slices.ContainsFunc(hosts, func(h string) bool { return slices.Contains(DockerNodes, h) })
}

func (c *Cluster) powerOff(hosts ...string) {
	for _, name := range hosts {
		edit(c.Hosts, name, func(h *Host) { h.Fault = PoweredOff })
	}
}

// cutPower is like powerOff, for hosts that will boot with their disks.
func (c *Cluster) cutPower(hosts ...string) {
	c.powerOff(hosts...)
	for _, host := range hosts {
		stopDocker(c, Step{Host: host})
	}
	for _, name := range names(c.Workloads, func(w Workload) bool { return slices.Contains(hosts, w.Host) }) {
		edit(c.Workloads, name, func(w *Workload) {
			w.Rebooted = true
			w.Stopped = w.Stopped || w.Kind == OwnNamespace // heddle restores the others
		})
	}
}

func (c *Cluster) replace(hosts ...string) {
	for _, name := range hosts {
		c.Hosts[name] = Host{}
	}
	c.removeWorkloads(func(w Workload) bool { return slices.Contains(hosts, w.Host) })
	c.hasBackup = false
}
