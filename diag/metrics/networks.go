package metrics

import (
	"context"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/plan"
)

var (
	endpoints = gauge("endpoints",
		"Number of endpoints on this node, by the state shown in `heddle endpoint ls`.",
		"network", "state")
	leased = gauge("network_leased_addresses",
		"Number of addresses in a network that are leased to this node.",
		"network")
	free = gauge("network_free_addresses",
		"Number of unallocated IPv4 addresses in a network. Managers report cluster networks, and each node reports its node-local networks.",
		"network")

	backends = gauge("service_backends",
		"Number of a service's backends on this node. The state is \"used\" for active backends, or else the reason why they are excluded from DNS and new connections. A node that reports `service-down` as an outage writes 0 for \"used\".",
		"network", "service", "state")
	lastResorts = gauge("service_last_resort_backends",
		"Number of a service's active backends on this node that are used only because it has no better one.",
		"network", "service")
	connections = counter("service_connections",
		"Connections and UDP flows that workloads on this node opened to a service's virtual IPs.",
		"network", "service")
	resetConns = counter("service_reset_connections",
		"Connections that this node reset because their backend was silent for the service's --close-after or the network's, or was lost, as with its node.",
		"network", "service")
	allowedConns = counter("service_allowed_connections",
		"Connections and UDP flows to a service's ports on this node that --allow-from accepted.",
		"network", "service")
	deniedPackets = counter("service_denied_packets",
		"Packets to a service's ports on this node that --allow-from dropped.",
		"network", "service")
)

// readNetworks collects the metrics of this node's networks and their services.
func (r *scrape) readNetworks(ctx context.Context, n Node, t *totals) {
	for _, row := range n.LocalNetworks {
		for _, c := range row.IPAM.Config {
			if c.Subnet.Addr().Is4() && row.IPAM.Driver == "" { // an IPAM plugin keeps its own count
				r.add(free, saturated(c.Addresses)-float64(c.InUse), row.Name)
			}
		}
	}

	if n.Agent == nil {
		return
	}
	networks, err := n.Agent.Counts(ctx)
	if err != nil {
		return // the daemon is stopping or hung
	}
	for _, c := range networks {
		r.readNetwork(n, c, t)
	}
	r.readServices(n, networks, t)
}

// readNetwork collects the metrics of one network.
func (r *scrape) readNetwork(n Node, c agent.Counts, t *totals) {
	name := c.Network.Name
	r.add(leased, float64(c.Leased), name)
	r.add(endpoints, 0, name, string(overlay.EndpointReady))
	for state, count := range c.Endpoints {
		r.add(endpoints, float64(count), name, string(state))
	}
	r.readBackends(c, n.Self)

	ns := datapath.Namespace{Name: c.Network.NamespaceName()}.NS()
	hasOwnLinks := !c.Network.HasNoLinks() && !c.Network.HasPluginDriver()
	if hasOwnLinks && len(c.Endpoints) > 0 {
		readTraffic(n.Kernel, ns, name, t)
		readLimits(n.Kernel, ns, c, t)
	}
	if c.Network.Driver == overlay.DriverOverlay {
		t.add(source{location: ns.Path, family: shortcutPackets}, n.Kernel.ShortcutPackets(ns), name)
	}
	if c.Network.Policy != nil { // an ingress node filters traffic without any local endpoint
		readPolicy(n.Kernel, ns, name, t)
	}
}

// readServices collects the connection counters of the networks' services.
func (r *scrape) readServices(n Node, networks []agent.Counts, t *totals) {
	type labels struct{ network, service string }
	byID := map[string]labels{}
	for _, c := range networks {
		for _, s := range c.Services {
			byID[string(s.ID)] = labels{network: c.Network.Name, service: s.Name}
			if resets := c.Resets[s.Name]; resets > 0 || s.Policy.CloseAfter != 0 {
				r.add(resetConns, float64(resets), c.Network.Name, s.Name)
			}
		}
	}

	allowCounts, _ := n.Kernel.AllowCounts() // omit the counters if they cannot be read
	for id, c := range allowCounts {
		if l, ok := byID[id]; ok {
			r.add(allowedConns, float64(c.Allowed), l.network, l.service)
			r.add(deniedPackets, float64(c.Denied), l.network, l.service)
		}
	}

	n.Connections(func(location string, traffic datapath.Traffic) {
		if l, ok := byID[traffic.Service]; ok {
			name := traffic.Service + " " + traffic.Backend.String()
			t.add(source{location: location, name: name, family: connections}, traffic.Flows, l.network, l.service)
		}
	})
}

// readBackends counts the local backends of a network's services. Other nodes report their own.
func (r *scrape) readBackends(c agent.Counts, self overlay.NodeID) {
	for _, s := range c.Services {
		for _, b := range s.Backends {
			if b.Node != self {
				continue
			}

			state := string(b.Reason)
			if b.Active {
				state = "used"
			}
			r.add(backends, 0, c.Network.Name, s.Name, "used") // exists even if none is active
			r.add(backends, 1, c.Network.Name, s.Name, state)

			r.add(lastResorts, 0, c.Network.Name, s.Name)
			if b.IsLastResort() {
				r.add(lastResorts, 1, c.Network.Name, s.Name)
			}
		}
	}
}

// side returns the "side" label for an interface in a network's namespace, or "" for an internal
// one.
func side(link string) string {
	switch {
	case strings.HasPrefix(link, plan.DeviceName):
		return "nodes"
	case strings.HasPrefix(link, plan.UplinkName), link == plan.SegmentName:
		return "outside"
	case strings.HasPrefix(link, plan.PortName("")):
		return "workloads"
	}
	return ""
}
