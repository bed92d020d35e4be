package model

import "slices"

// maxWorkloads bounds the number of paths, which grows with its square.
const maxWorkloads = 9

// Proxy is the value of an attach whose workload asks for Traefik's routes.
const Proxy = "proxy"

var attachArguments = []string{"new", "host", "network", "tag", "service", "rate", "port", "ip"}

var workloadEvents = []event{
	{
		name: "attach", weight: 8, takes: attachArguments, then: []string{"connect", "limit"},
		value: oneOf("", Proxy), duringFault: true, withRelease: true,
		allowed: canAttach,
		apply: func(c *Cluster, s Step) {
			addWorkload(Namespace)(c, s)
			if s.Value == Proxy {
				edit(c.Workloads, s.Name, func(w *Workload) { w.ProxyIn = s.Network })
			}
		},
	},
	{
		name: "attach-netns", weight: 3, takes: attachArguments, then: []string{"power-off"},
		withRelease: true,
		allowed:     canAttach, apply: addWorkload(OwnNamespace),
	},
	{
		// The first attach after a reboot decides on the options, and this one has none.
		name: "reattach", weight: 15, takes: []string{"name"},
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			isNamespace := w.Kind == OwnNamespace || w.Kind == Namespace
			return isNamespace && w.Rebooted && len(w.Endpoints) == 1 && !c.Hosts[w.Host].Drained
		},
		apply: func(c *Cluster, s Step) {
			edit(c.Workloads, s.Name, func(w *Workload) {
				w.Stopped, w.Rebooted, w.ProxyIn = false, false, ""
				for network, old := range w.Endpoints {
					w.Endpoints[network] = Options{IP: old.IP}
				}
			})
		},
	},
	{
		name: "attach-tap", weight: 4, needs: Features{Taps}, takes: attachArguments, then: []string{"migrate"},
		withRelease: true,
		allowed:     canAttach, apply: addWorkload(VM),
	},
	{
		name: "migrate", weight: 4, takes: []string{"name", "host"},
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			return w.Kind == VM && w.Host != s.Host && c.accepts(s.Host, w.Networks()[0])
		},
		interrupt: stopWorkload,
		apply:     func(c *Cluster, s Step) { edit(c.Workloads, s.Name, func(w *Workload) { w.Host = s.Host }) },
	},
	{
		name: "device-add", weight: 3, needs: Features{Devices}, takes: []string{"new", "host", "network", "tag"},
		withRelease: true,
		allowed:     func(c *Cluster, s Step) bool { return s.Host != NATedNode && canAttach(c, s) },
		apply:       addWorkload(Device),
	},
	{
		// The value is the restart policy.
		name: "docker-run", weight: 5, takes: []string{"new", "host", "network", "tag", "service", "rate", "port"},
		value: oneOf("no", "unless-stopped", "unless-stopped"), then: []string{"connect", "docker-restart", "drain"}, withRelease: true,
		allowed: canAttachContainer,
		apply: func(c *Cluster, s Step) {
			addWorkload(Container)(c, s)
			edit(c.Workloads, s.Name, func(w *Workload) { w.HasRestartPolicy = s.Value == "unless-stopped" })
		},
	},
	{
		name: "attach-container", weight: 3, takes: attachArguments, then: []string{"docker-connect-attached", "docker-restart"},
		allowed: canAttachContainer, apply: addWorkload(Attached),
	},
	{
		// Docker takes over an endpoint that heddle attached, unless that would lose options.
		name: "docker-connect-attached", weight: 3, takes: []string{"name"}, then: []string{"docker-restart"},
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			return w.Kind == Attached && c.canRestart(w) && !w.Stopped
		},
		interrupt: stopWorkload,
		apply: func(c *Cluster, s Step) {
			if w := c.Workloads[s.Name]; w.Endpoints[w.Networks()[0]] == (Options{}) {
				edit(c.Workloads, s.Name, func(w *Workload) { w.Kind = Container })
			}
		},
	},
	{
		name: "docker-stop", weight: 2, takes: []string{"name"}, then: []string{"docker-restart", "interrupted-start", "taken-port"},
		allowed: func(c *Cluster, s Step) bool {
			return c.Workloads[s.Name].Kind.InDocker() && !c.Workloads[s.Name].Stopped
		},
		apply: stopWorkload,
	},
	{
		// On a drained host the command fails, and the container starts after the activation.
		name: "docker-restart", weight: 6, takes: []string{"name"},
		allowed: func(c *Cluster, s Step) bool {
			return c.canRestart(c.Workloads[s.Name]) || c.Workloads[s.Name].HasRestartPolicy
		},
		interrupt: stopWorkload,
		apply: func(c *Cluster, s Step) {
			stopWorkload(c, s)
			edit(c.Workloads, s.Name, func(w *Workload) { w.Stranded = true })
		},
	},
	{
		// A host process has the container's port during a start. The container stays down, and keeps its network.
		name: "taken-port", takes: []string{"name", "network"}, then: []string{"docker-restart"},
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			return w.Kind == Container && w.Stopped && !w.Stranded && w.Endpoints[s.Network].Port != "" && c.canRestart(w) && !c.Hosts[w.Host].Drained
		},
	},
	{
		// The daemon is killed while the container starts.
		name: "interrupted-start", takes: []string{"name"},
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			return w.HasRestartPolicy && w.Stopped && !c.Hosts[w.Host].Drained && canRestartDaemon(c, Step{Host: w.Host})
		},
		apply: func(c *Cluster, s Step) { edit(c.Workloads, s.Name, func(w *Workload) { w.Stranded = true }) },
	},
	{
		name: "dockerd-restart", weight: 1, takes: []string{"host"}, then: []string{"docker-restart"},
		allowed: hasDocker, interrupt: stopDocker, apply: stopDocker,
	},
	{
		name: "docker-prune", weight: 2, takes: []string{"host"}, then: []string{"compose-up"},
		allowed: hasDocker,
		apply: func(c *Cluster, s Step) {
			c.removeWorkloads(func(w Workload) bool { return w.Host == s.Host && w.Kind.InDocker() && w.Stopped })
		},
	},
	{
		// The value is a label of the network. Compose recreates a network whose labels changed.
		name: "compose-up", weight: 7, needs: Features{Compose}, takes: []string{"host"}, value: oneOf("1", "1", "2"),
		then:      []string{"policy-apply", "compose-up", "compose-down"},
		allowed:   func(c *Cluster, s Step) bool { return hasDocker(c, s) && !c.Hosts[s.Host].Drained },
		interrupt: removeReplica,
		apply: func(c *Cluster, s Step) {
			c.Workloads[ReplicaOn(s.Host)] = Workload{Kind: Replica, Host: s.Host, Endpoints: map[string]Options{Shop: {Tag: "web"}}}
		},
	},
	{
		name: "compose-down", weight: 5, takes: []string{"host"}, then: []string{"compose-up", "docker-prune"},
		allowed: func(c *Cluster, s Step) bool { return c.Workloads[ReplicaOn(s.Host)].Kind == Replica },
		apply:   removeReplica,
	},
	{
		name: "remove", weight: 7, takes: []string{"name"}, duringFault: true,
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			return w.Kind != Replica && c.Informed(w.Host) && len(c.Workloads) > 4
		},
		apply: func(c *Cluster, s Step) { delete(c.Workloads, s.Name) },
	},
	{
		name: "connect", weight: 7, needs: Features{TwoNetworks}, takes: []string{"name", "network", "tag", "service"},
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			canHaveTwo := w.Kind == Namespace || w.Kind == Container
			// A container's service is a label, which would apply to both networks.
			if w.Kind == Container && (s.Service != "" || w.Endpoints[w.Networks()[0]].Service != "") {
				return false
			}
			return canHaveTwo && !w.Stopped && !w.in(s.Network) && c.accepts(w.Host, s.Network) && c.honours(s)
		},
		// The command may warn that the egress IP no longer applies, but only once it returns.
		interrupt: func(c *Cluster, s Step) { c.WaiveEgress(s.Name) },
		apply: func(c *Cluster, s Step) {
			edit(c.Workloads, s.Name, func(w *Workload) { w.Endpoints[s.Network], w.Rebooted = s.Options, false })
		},
	},
	{
		name: "disconnect", weight: 3, takes: []string{"name", "network"},
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			return !w.Stopped && len(w.Endpoints) == 2 && w.in(s.Network) && w.Endpoints[s.Network].Port == ""
		},
		apply: func(c *Cluster, s Step) {
			delete(c.Workloads[s.Name].Endpoints, s.Network)
			edit(c.Workloads, s.Name, func(w *Workload) { w.BypassesEgress, w.ProxyIn = false, "" })
		},
	},
	{
		name: "limit", weight: 3, needs: Features{Limits}, takes: []string{"name", "network", "rate"},
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			keepsUpdates := w.Kind != Replica && w.Kind != Device
			return keepsUpdates && !w.Stopped && w.in(s.Network)
		},
		apply: func(c *Cluster, s Step) {
			edit(c.Workloads[s.Name].Endpoints, s.Network, func(o *Options) { o.Rate = s.Rate })
		},
	},
	{
		// It removes the tag if the endpoint has it, and else adds it. Compose's container is left
		// out, because the model does not know whether `compose up` replaces it.
		name: "retag", weight: 7, takes: []string{"name", "network", "tag"}, then: []string{"retag", "docker-restart", "check"},
		allowed: func(c *Cluster, s Step) bool {
			w := c.Workloads[s.Name]
			return s.Tag != "" && w.Kind != Replica && !w.Stopped && w.in(s.Network)
		},
		interrupt: func(c *Cluster, s Step) { // as with connect
			if len(c.Workloads[s.Name].Endpoints) > 1 {
				c.WaiveEgress(s.Name)
			}
		},
		apply: func(c *Cluster, s Step) {
			edit(c.Workloads[s.Name].Endpoints, s.Network, func(o *Options) { o.Tag = toggleTag(o.Tag, s.Tag) })
		},
	},
}

// ReplicaOn returns the model's name for Compose's container on a host. In the cluster, all of
// them have the same name.
func ReplicaOn(host string) string { return "replica-" + host }

// accepts reports whether a user can attach a workload on a host to a network.
func (c *Cluster) accepts(host, network string) bool {
	canJoin := host != NATedNode || c.Networks[network].Encrypted
	return network != Shop && canJoin && !c.Hosts[host].Drained
}

// honours reports whether the objects that a step's options refer to exist.
func (c *Cluster) honours(s Step) bool {
	hasService := s.Service == "" || slices.Contains(c.Services[s.Service].Networks, s.Network)
	hasSubnet := s.IP == "" || c.Networks[s.Network].SecondSubnet
	return hasService && hasSubnet
}

func canAttach(c *Cluster, s Step) bool {
	if len(c.Workloads) >= maxWorkloads || !c.accepts(s.Host, s.Network) || !c.honours(s) {
		return false
	}
	if len(c.Impaired()) == 0 {
		return true
	}

	// A node that already has a lease needs no manager.
	hasLease := len(names(c.Workloads, func(w Workload) bool {
		return w.Host == s.Host && w.in(s.Network) && w.Kind == Namespace && w.Endpoints[s.Network].IP == ""
	})) > 0
	return c.Informed(s.Host) && hasLease && s.IP == ""
}

func hasDocker(_ *Cluster, s Step) bool { return slices.Contains(DockerNodes, s.Host) }

func canAttachContainer(c *Cluster, s Step) bool { return hasDocker(c, s) && canAttach(c, s) }

func (c *Cluster) canRestart(w Workload) bool { return w.Kind.InDocker() && !c.Hosts[w.Host].Drained }

func addWorkload(kind Kind) func(*Cluster, Step) {
	return func(c *Cluster, s Step) {
		c.Workloads[s.Name] = Workload{Kind: kind, Host: s.Host, Endpoints: map[string]Options{s.Network: s.Options}}
	}
}

func stopWorkload(c *Cluster, s Step) {
	edit(c.Workloads, s.Name, func(w *Workload) { w.Stopped, w.Stopping = true, false })
}

// stopDocker stops a host's running containers. Docker takes a stop signal for a manual stop, after
// which the restart policy does not apply.
func stopDocker(c *Cluster, s Step) {
	for _, name := range names(c.Workloads, func(w Workload) bool { return w.Host == s.Host && w.Kind.InDocker() && !w.Stopped }) {
		edit(c.Workloads, name, func(w *Workload) { w.Stranded = w.HasRestartPolicy && !w.Stopping })
		stopWorkload(c, Step{Name: name})
	}
}

func (c *Cluster) startStranded() {
	for _, name := range names(c.Workloads, func(w Workload) bool { return w.Stranded }) {
		if h := c.Hosts[c.Workloads[name].Host]; h.Fault != PoweredOff && !h.Drained {
			edit(c.Workloads, name, func(w *Workload) { w.Stopped, w.Stranded = false, false })
		}
	}
}

func removeReplica(c *Cluster, s Step) { delete(c.Workloads, ReplicaOn(s.Host)) }

func (c *Cluster) removeWorkloads(match func(Workload) bool) {
	for _, name := range names(c.Workloads, match) {
		delete(c.Workloads, name)
	}
}
