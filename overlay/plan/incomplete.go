package plan

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Missing describes the records that a node lacks in a network. The zero value means none (decision 67).
type Missing struct {
	// Nodes are the participants for whose endpoints an earlier daemon may have left entries in the kernel.
	Nodes datapath.Unknown
	// Ports are the ingress ports that select the same backends as under that daemon.
	Ports map[ServicePort]bool
	// Fetching means that the records may be about to arrive, so answers that depend on them should wait.
	Fetching bool
}

// ServicePort is one of the ports that [overlay.ServiceSpec.Follow] returns.
type ServicePort struct {
	Service overlay.ServiceID
	overlay.Publish
}

// NewUnknownNode returns the entry for a participant with the given addresses.
func NewUnknownNode(id overlay.NodeID, addrs []datapath.AddrRange) datapath.UnknownNode {
	return datapath.UnknownNode{Router: routerMAC(id), Addrs: addrs}
}

// addIncomplete lists a network as incomplete if it has unknown nodes. c must have its links.
func addIncomplete(c *datapath.Config, v View, n Network, local []Endpoint) {
	if len(n.Missing.Nodes) == 0 {
		return
	}

	device := slices.IndexFunc(c.Links, func(l datapath.Link) bool { return l.Kind == datapath.VXLAN })
	incomplete := datapath.IncompleteNetwork{Device: c.Links[device], Unknown: n.Missing.Nodes}
	for _, m := range v.portMappings(n, local) {
		if !n.Missing.Ports[ServicePort{m.serviceID, m.Publish}] {
			continue
		}
		for _, addr := range uplinkInner(n) {
			if host, inner, ok := m.forwards(addr); ok {
				incomplete.Ports = append(incomplete.Ports, datapath.InheritedPort{Host: host, Inner: inner, Target: m.Target})
			}
		}
	}
	c.Incomplete = append(c.Incomplete, incomplete)
}

// inheritedHostPorts returns the ports that the host may forward although no backend is known.
func inheritedHostPorts(p *part) (ports []datapath.PortForward) {
	for _, n := range p.config.Incomplete {
		for _, port := range n.Ports {
			ports = append(ports, port.Host)
		}
	}
	return ports
}
