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
	endpoints = gauge("endpoints", "Number of endpoints on this node, by the state shown in `heddle endpoint ls`.", "network", "state")
	leased    = gauge("network_leased_addresses", "Number of addresses in a network that are leased to this node.", "network")
	free      = gauge("network_free_addresses", "Number of unallocated IPv4 addresses in a network. Managers report cluster networks, and each node reports its node-local networks.", "network")

	backends      = gauge("service_backends", "Number of a service's backends on this node. The state is \"used\" for active backends, or else the reason why they are excluded from DNS and new connections.", "network", "service", "state")
	connections   = counter("service_connections", "Connections and UDP flows that workloads on this node opened to a service's virtual IPs.", "network", "service")
	allowedConns  = counter("service_allowed_connections", "Connections and UDP flows to a service's ports on this node that --allow-from accepted.", "network", "service")
	deniedPackets = counter("service_denied_packets", "Packets to a service's ports on this node that --allow-from dropped.", "network", "service")
)

// readNetworks collects the metrics of this node's networks and their services.
func (r *scrape) readNetworks(ctx context.Context, n Node, t *totals) {
	for _, row := range n.Own {
		for _, c := range row.IPAM.Config {
			if c.Subnet.Addr().Is4() && row.IPAM.Driver == "" { // an IPAM plugin keeps its own count
				r.add(free, count(c.Addresses)-float64(c.InUse), row.Name)
			}
		}
	}
	if n.Agent == nil {
		return
	}
	all, err := n.Agent.Counts(ctx)
	if err != nil {
		return // the daemon is stopping or hung
	}
	services := map[string][2]string{}
	for _, c := range all {
		r.add(leased, float64(c.Leased), c.Network.Name)
		r.add(endpoints, 0, c.Network.Name, string(overlay.EndpointReady))
		for state, count := range c.Endpoints {
			r.add(endpoints, float64(count), c.Network.Name, string(state))
		}
		for _, s := range c.Services {
			services[string(s.ID)] = [2]string{c.Network.Name, s.Name}
		}
		r.readBackends(c, n.Self)
		if !c.Network.HasNoLinks() && !c.Network.HasPluginDriver() && len(c.Endpoints) > 0 {
			ns := datapath.Namespace{Name: c.Network.NamespaceName()}.NS()
			readTraffic(n.Kernel, ns, c.Network.Name, t)
			readLimits(n.Kernel, ns, c, t)
		}
		if c.Network.Policy != nil { // an ingress node filters traffic without any local endpoint
			readPolicy(n.Kernel, datapath.Namespace{Name: c.Network.NamespaceName()}.NS(), c.Network.Name, t)
		}
	}
	allowCounts, _ := n.Kernel.AllowCounts() // omit the counters if they cannot be read
	for id, c := range allowCounts {
		if of, known := services[id]; known {
			r.add(allowedConns, float64(c.Allowed), of[0], of[1])
			r.add(deniedPackets, float64(c.Denied), of[0], of[1])
		}
	}
	n.Connections(func(place string, seen datapath.Traffic) {
		if of, known := services[seen.Service]; known {
			name := seen.Service + " " + seen.Backend.String()
			t.add(source{place, name, connections}, seen.Flows, of[0], of[1])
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
			r.add(backends, 0, c.Network.Name, s.Name, "used")
			if state := string(b.Reason); b.Active {
				r.add(backends, 1, c.Network.Name, s.Name, "used")
			} else {
				r.add(backends, 1, c.Network.Name, s.Name, state)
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
	case link == plan.UplinkName, link == plan.SegmentName:
		return "outside"
	case strings.HasPrefix(link, plan.PortName("")):
		return "workloads"
	}
	return ""
}
