package agent

import (
	"context"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/maintenance"
)

// server says where a workload is expected to listen. The zero value expects nothing.
type server struct {
	row      Row
	ports    [][]overlay.ProtoPort // see maintenance.Endpoint.ServerPorts
	previous *Row                  // another version of the container, if one is in service
}

// serverOf returns where an endpoint should listen, unless heddle's own checks decide that. An engine's
// check does not, because it also passes for a server that is bound to the loopback address.
func (st *state) serverOf(e *endpoint, facts maintenance.Endpoint) server {
	if len(st.healthChecks(e)) > 0 || e.Namespace.IsVM() || e.isDevice() || len(e.IPs) == 0 {
		return server{}
	}
	return server{row: e.Row, ports: facts.ServerPorts(), previous: st.previousVersion(e)}
}

// previousVersion returns a local container in service that e is about to replace, or nil.
func (st *state) previousVersion(e *endpoint) *Row {
	for _, other := range st.endpoints {
		inService := other.state == overlay.EndpointReady && (other.Health == "" || other.Health == overlay.HealthHealthy)
		if inService && other.Network == e.Network && maintenance.AreVersions(e.Labels, other.Labels) {
			return new(other.Row)
		}
	}
	return nil
}

// unbound returns what a workload should listen on and does not, or "".
func (a *Agent) unbound(ctx context.Context, s server) string {
	for _, ports := range s.ports {
		if !a.listensOnAny(ctx, &s.row, ports) {
			return fmt.Sprintf("port %d/%s", ports[0].Port, ports[0].Proto)
		}
	}

	// Clients that use only its name have not told heddle a port.
	if len(s.ports) == 0 && s.previous != nil && len(a.boundPorts(&s.row, "tcp")) == 0 {
		if ports := a.boundPorts(s.previous, "tcp"); len(ports) > 0 {
			return fmt.Sprintf("a port, as %s does on %d/tcp,", s.previous.Workload, slices.Min(ports))
		}
	}
	return ""
}

func (a *Agent) listensOnAny(ctx context.Context, row *Row, ports []overlay.ProtoPort) bool {
	udp := a.boundPorts(row, "udp")
	return slices.ContainsFunc(ports, func(p overlay.ProtoPort) bool {
		switch p.Proto {
		case "tcp":
			return a.acceptsConnections(ctx, row, []uint16{p.Port})
		case "udp":
			return slices.Contains(udp, p.Port)
		}
		return true // other protocols cannot be observed
	})
}

// boundPorts returns the ports on which an endpoint listens at any of its addresses.
func (a *Agent) boundPorts(row *Row, proto string) (ports []uint16) {
	all, _ := a.Workloads.Listeners(row.Namespace, proto) // it fails if the workload has exited
	for _, l := range all {
		if slices.ContainsFunc(row.IPs, l.Accepts) {
			ports = append(ports, l.Port())
		}
	}
	return ports
}
