package model

import "slices"

// deploymentEvents are the steps of a rolling deployment. Other events can come between them.
var deploymentEvents = []event{
	{
		// A container starts beside a service's backends. Its health check fails at first.
		name: "deploy", weight: 6, takes: []string{"new", "host", "network", "tag", "service"}, then: []string{"health", "health", "all-unhealthy"},
		allowed: func(c *Cluster, s Step) bool { return s.Service != "" && canAttachContainer(c, s) },
		apply: func(c *Cluster, s Step) {
			addWorkload(Container)(c, s)
			edit(c.Workloads, s.Name, func(w *Workload) { w.Health = Failing })
		},
	},
	{
		name: "health", weight: 8, takes: []string{"name"}, value: oneOf(string(Passing), string(Failing)),
		then: []string{"stop-signal"}, duringFault: true,
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			return w.Health != "" && w.Health != Health(s.Value) && !w.Stopped && c.Informed(w.Host)
		},
		apply: func(c *Cluster, s Step) { edit(c.Workloads, s.Name, func(w *Workload) { w.Health = Health(s.Value) }) },
	},
	{
		// A service loses its other backends, so that only containers with failing checks are left.
		name: "all-unhealthy", weight: 8, takes: []string{"service", "network"}, then: []string{"check", "restart", "health"},
		allowed: func(c *Cluster, s Step) bool {
			hasCheck := func(name string) bool { return c.Workloads[name].Health != "" }
			return slices.Contains(c.Services[s.Service].Networks, s.Network) && slices.ContainsFunc(c.Backends(s.Service, s.Network), hasCheck)
		},
		interrupt: removeUncheckedBackends,
		apply: func(c *Cluster, s Step) {
			removeUncheckedBackends(c, s)
			for _, name := range c.Backends(s.Service, s.Network) {
				edit(c.Workloads, name, func(w *Workload) { w.Health = Failing })
			}
		},
	},
	{
		// The container is told to stop, and keeps serving until another event ends it.
		name: "stop-signal", weight: 3, takes: []string{"name"}, then: []string{"remove", "docker-stop"},
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			isBackend := slices.ContainsFunc(w.Networks(), func(network string) bool { return w.Endpoints[network].Service != "" })
			return w.Kind == Container && isBackend && !w.Stopped && !w.Stopping
		},
		apply: func(c *Cluster, s Step) { edit(c.Workloads, s.Name, func(w *Workload) { w.Stopping = true }) },
	},
}

func removeUncheckedBackends(c *Cluster, s Step) {
	c.removeWorkloads(func(w Workload) bool {
		return c.runs(w) && w.Health == "" && w.Endpoints[s.Network].Service == s.Service
	})
}
