package model

import "slices"

// deploymentEvents are the steps of a rolling deployment. Other events can come between them.
var deploymentEvents = []event{
	{
		// A container starts beside a service's backends. Its health check fails at first.
		name: "deploy", weight: 6, takes: []string{"new", "host", "network", "tag", "service"}, then: []string{"health"},
		allowed: func(c *Cluster, s Step) bool { return s.Service != "" && canAttachContainer(c, s) },
		apply: func(c *Cluster, s Step) {
			addWorkload(Container)(c, s)
			edit(c.Workloads, s.Name, func(w *Workload) { w.Health = Failing })
		},
	},
	{
		name: "health", weight: 8, takes: []string{"name"}, value: oneOf(string(Passing), string(Failing)),
		then: []string{"stop-signal"},
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			return w.Health != "" && w.Health != Health(s.Value) && !w.Stopped
		},
		apply: func(c *Cluster, s Step) { edit(c.Workloads, s.Name, func(w *Workload) { w.Health = Health(s.Value) }) },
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
