package model

import "slices"

// servicePorts has the names of the services, and the ports that they publish with Ingress.
var servicePorts = map[string]string{"api": "8080", "store": "8081"}

var settingEvents = []event{
	{
		name: "policy-apply", weight: 7, needs: Features{Policies}, takes: []string{"network"}, value: drawPolicy,
		then: []string{"compose-down", "check"}, duringFault: true, withRelease: true,
		allowed: func(c *Cluster, s Step) bool { // the model knows only the first and the last policy of a fault
			mayHoldThird := c.hasPartialFault() && c.Networks[s.Network].Policy != c.beforeFault.Networks[s.Network].Policy
			return c.takesChanges() && !mayHoldThird
		},
		apply: setPolicy,
	},
	{
		// The events that start with "declare" use `heddle apply`.
		name: "declare-policy", weight: 4, needs: Features{Policies}, takes: []string{"network"}, value: drawPolicy,
		then: []string{"retag", "check"}, apply: setPolicy,
	},
	{
		name: "policy-rm", weight: 1, takes: []string{"network"},
		allowed: func(c *Cluster, s Step) bool { return c.Networks[s.Network].Policy != "" },
		apply:   editNetwork(func(n *Network, _ Step) { n.Policy = "" }),
	},
	{
		name: "subnet-add", weight: 8, needs: Features{SecondSubnet}, takes: []string{"network"}, then: []string{"attach"},
		allowed: func(c *Cluster, s Step) bool { return s.Network != Shop && !c.Networks[s.Network].SecondSubnet },
		apply:   editNetwork(func(n *Network, _ Step) { n.SecondSubnet = true }),
	},
	{
		// The value is "on", "off", or a rate with which multicast is turned on.
		name: "multicast", weight: 5, needs: Features{Multicast}, takes: []string{"network"},
		value: oneOf("on", "off", "50", "200"), then: []string{"multicast"},
		allowed: func(c *Cluster, s Step) bool {
			return s.Network != Shop && c.Networks[s.Network].Multicast == (s.Value == "off")
		},
		apply: editNetwork(func(n *Network, s Step) {
			n.Multicast = s.Value != "off"
			if n.Multicast && s.Value != "on" {
				n.MulticastRate = s.Value
			}
		}),
	},
	{
		name: "egress-create", weight: 6, needs: Features{EgressIP}, takes: []string{"network", "tag"},
		value: oneOf("n1", "n2", "n3", "n4", Floating), then: []string{"attach"}, withRelease: true,
		allowed: func(c *Cluster, s Step) bool {
			isFirst := len(names(c.Networks, func(n Network) bool { return n.Egress.Gateway != "" })) == 0
			return s.Network != Shop && isFirst
		},
		apply: editNetwork(func(n *Network, s Step) { n.Egress = Egress{Gateway: s.Value, Tag: s.Tag} }),
	},
	{
		name: "egress-rm", weight: 1, takes: []string{"network"},
		allowed: func(c *Cluster, s Step) bool { return c.Networks[s.Network].Egress.Gateway != "" },
		apply: func(c *Cluster, s Step) {
			edit(c.Networks, s.Network, func(n *Network) { n.Egress = Egress{} })
			for name := range c.Workloads {
				edit(c.Workloads, name, func(w *Workload) { w.BypassesEgress = false })
			}
		},
	},
	{
		name: "service-create", weight: 4, needs: Features{Services}, takes: []string{"service", "network"},
		value: oneOf("all-ports", "tcp-only"), then: []string{"attach"}, withRelease: true,
		allowed: func(c *Cluster, s Step) bool {
			_, exists := c.Services[s.Service]
			return s.Service != "" && !exists && s.Network != Shop
		},
		apply: func(c *Cluster, s Step) {
			service := Service{Networks: []string{s.Network}, TCPOnly: s.Value == "tcp-only"}
			if c.Features.Has(Ingress) {
				service.Port = servicePorts[s.Service]
			}
			c.Services[s.Service] = service
		},
	},
	{
		name: "service-rm", weight: 1, takes: []string{"service", "network"}, duringFault: true,
		allowed: func(c *Cluster, s Step) bool {
			return slices.Equal(c.Services[s.Service].Networks, []string{s.Network}) && c.takesChanges()
		},
		apply: func(c *Cluster, s Step) {
			delete(c.Services, s.Service)
			c.hasBackup = false
		},
	},
	{
		name: "service-unpublish", weight: 2, needs: Features{Ingress}, takes: []string{"service", "network"}, duringFault: true,
		allowed: func(c *Cluster, s Step) bool { return hasPort(c, s) && c.takesChanges() },
		apply:   editService(func(service *Service, _ Step) { service.Unpublished = true }),
	},
	{
		name: "service-publish", weight: 12, takes: []string{"service"}, then: []string{"service-nodes"},
		allowed: func(c *Cluster, s Step) bool { return c.Services[s.Service].Unpublished },
		apply:   editService(func(service *Service, _ Step) { service.Unpublished = false }),
	},
	{
		// The port stays open on the first manager and on the step's host.
		name: "service-nodes", needs: Features{Ingress}, takes: []string{"service", "network", "host"},
		allowed: func(c *Cluster, s Step) bool { return hasPort(c, s) && len(c.Services[s.Service].Networks) == 1 },
		apply: editService(func(service *Service, s Step) {
			service.IngressNodes = slices.Compact([]string{Nodes[0], s.Host})
		}),
	},
	{
		name: "service-allow", weight: 4, needs: Features{Ingress}, takes: []string{"service", "network"},
		value: oneOf(Customer, Customer, Customer, "any"), then: []string{"service-network-rm"}, duringFault: true, withRelease: true,
		allowed: func(c *Cluster, s Step) bool {
			widensDuringFault := s.Value != Customer && len(c.Impaired()) > 0
			return hasPort(c, s) && c.takesChanges() && !widensDuringFault
		},
		apply: setAllowlist,
	},
	{
		name: "declare-service", weight: 3, needs: Features{Ingress}, takes: []string{"service", "network"},
		value: oneOf(Customer, Customer, "any"),
		allowed: func(c *Cluster, s Step) bool {
			return hasPort(c, s) && len(c.Services[s.Service].Networks) == 1
		},
		apply: setAllowlist,
	},
	{
		// Two files are applied at once, and then the service is restored. No stranger may get in.
		name: "declare-race", weight: 5, takes: []string{"service", "network"}, allowed: isRestricted,
		interrupt: editService(func(service *Service, _ Step) { service.mayBeClosed = true }),
	},
	{name: "declare-refused", weight: 5, takes: []string{"service", "network"}, allowed: isRestricted},
	{
		// None of these settings may be noticed by a client.
		name: "service-tune", weight: 3, takes: []string{"service", "network"},
		value:   oneOf("affinity", "no-affinity", "health", "no-health", "label"),
		allowed: func(c *Cluster, s Step) bool { return slices.Contains(c.Services[s.Service].Networks, s.Network) },
	},
	{
		name: "service-network-add", weight: 9, needs: Features{TwoNetworks}, takes: []string{"service", "network"},
		then: []string{"service-allow", "service-allow", "connect"},
		allowed: func(c *Cluster, s Step) bool {
			networks := c.Services[s.Service].Networks
			return len(networks) == 1 && networks[0] != s.Network && s.Network != Shop
		},
		apply: editService(func(service *Service, s Step) {
			service.Networks = []string{service.Networks[0], s.Network}
			service.SecondAllowlist = service.Allowlist
		}),
	},
	{
		name: "service-network-rm", weight: 4, takes: []string{"service", "network"}, then: []string{"attach"},
		allowed: func(c *Cluster, s Step) bool {
			networks := c.Services[s.Service].Networks
			return len(networks) == 2 && slices.Contains(networks, s.Network) && !c.Services[s.Service].Unpublished
		},
		apply: editService(func(service *Service, s Step) {
			if movesPort := service.Networks[0] == s.Network; movesPort {
				service.Allowlist = service.Allowlist || service.SecondAllowlist
			}
			service.Networks = slices.DeleteFunc(slices.Clone(service.Networks), func(n string) bool { return n == s.Network })
		}),
	},
	{
		name: "chores", weight: 8, value: oneOf(Chores...),
		interrupt: func(c *Cluster, s Step) {
			edit(c.Hosts, c.Managers()[0], func(h *Host) { h.Locked = s.Value == "autolock" })
		},
	},
	{name: "check", weight: 6},
}

// Chores names the groups of everyday commands that must not affect any traffic.
var Chores = []string{
	"inspect", "diagnose", "labels", "tokens", "scratch-network", "floating-ip", "plugins", "autolock",
	"export", "if-not-exists", "attach-host",
}

var (
	setPolicy    = editNetwork(func(n *Network, s Step) { n.Policy = Policy(s.Value) })
	setAllowlist = editService(func(service *Service, s Step) { service.Allowlist = s.Value == Customer })
)

// isRestricted reports whether a step's service has an allowlist, and only the step's network.
func isRestricted(c *Cluster, s Step) bool {
	service := c.Services[s.Service]
	return service.Allowlist && !service.Unpublished && slices.Equal(service.Networks, []string{s.Network})
}

// hasPort reports whether a step's service publishes its port through the step's network.
func hasPort(c *Cluster, s Step) bool {
	service := c.Services[s.Service]
	return service.Port != "" && !service.Unpublished && service.Networks[0] == s.Network
}

func editNetwork(change func(*Network, Step)) func(*Cluster, Step) {
	return func(c *Cluster, s Step) { edit(c.Networks, s.Network, func(n *Network) { change(n, s) }) }
}

func editService(change func(*Service, Step)) func(*Cluster, Step) {
	return func(c *Cluster, s Step) { edit(c.Services, s.Service, func(v *Service) { change(v, s) }) }
}
