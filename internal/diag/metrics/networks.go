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
	endpoints = gauge("endpoints", "Workloads' endpoints on this node, by state as in `heddle endpoint ls`.", "network", "state")
	leased    = gauge("network_leased_addresses", "Addresses of a network that this node holds for its workloads.", "network")
	free      = gauge("network_free_addresses", "IPv4 addresses of a network that are nobody's. Every manager tells it of the cluster's networks, every node of its own.", "network")

	backends     = gauge("service_backends", "Endpoints of this node behind a service: \"used\", or why names and new connections do not lead there.", "network", "service", "state")
	connections  = counter("service_connections", "Connections and UDP flows that workloads of this node have begun by a service's addresses.", "network", "service")
	allowedCalls = counter("service_allowed_connections", "Connections and UDP flows that --allow-from has let through to a service's ports on this node.", "network", "service")
	deniedCalls  = counter("service_denied_packets", "Packets for a service's ports on this node that --allow-from has dropped.", "network", "service")
)

// readNetworks reads what this node has of networks, and of the services there.
func (r *reading) readNetworks(ctx context.Context, n Node, t *totals) {
	for _, row := range n.Own {
		for _, c := range row.IPAM.Config {
			if c.Subnet.Addr().Is4() && row.IPAM.Driver == "" { // else that one counts them
				r.add(free, count(c.Addresses)-float64(c.InUse), row.Name)
			}
		}
	}
	if n.Agent == nil {
		return
	}
	all, err := n.Agent.Counts(ctx)
	if err != nil {
		return // the daemon ends, or hangs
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
		}
	}
	judged, _ := n.Kernel.AllowCounts() // what can't be read is left out
	for id, c := range judged {
		if of, known := services[id]; known {
			r.add(allowedCalls, float64(c.Allowed), of[0], of[1])
			r.add(deniedCalls, float64(c.Denied), of[0], of[1])
		}
	}
	n.Connections(func(place string, seen datapath.Traffic) {
		if of, known := services[seen.Service]; known {
			name := seen.Service + " " + seen.Backend.String()
			t.add(source{place, name, connections}, seen.Flows, of[0], of[1])
		}
	})
}

// readBackends reads what of this node stands behind a network's services. Others tell of theirs.
func (r *reading) readBackends(c agent.Counts, self overlay.NodeID) {
	for _, s := range c.Services {
		for _, b := range s.Backends {
			if b.Node != self {
				continue
			}
			r.add(backends, 0, c.Network.Name, s.Name, "used")
			if state := string(b.Out); b.Used {
				r.add(backends, 1, c.Network.Name, s.Name, "used")
			} else {
				r.add(backends, 1, c.Network.Name, s.Name, state)
			}
		}
	}
}

// side is where a link of a network's namespace leads, "" for one inside.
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
