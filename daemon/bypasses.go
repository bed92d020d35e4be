//go:build linux

package daemon

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/bypass"
	"github.com/heddle-net/heddle/overlay/problem"
)

// bypasses returns the settings that local workloads avoid by routing through another interface.
// If id is set, only that endpoint's workload is checked.
func (d *Daemon) bypasses(ctx context.Context, id overlay.EndpointID) []bypass.Bypass {
	a, err := d.membership.agent()
	if err != nil {
		return nil
	}

	var egressIPs []overlay.EgressIP
	if m := d.membership.current(); m != nil {
		egressIPs = m.state().EgressIPs
	}
	return a.Bypasses(ctx, id, egressIPs)
}

// bypassWarnings returns the messages of bypasses.
func (d *Daemon) bypassWarnings(ctx context.Context, id overlay.EndpointID) (lines []string) {
	for _, b := range d.bypasses(ctx, id) {
		lines = append(lines, b.Problem.String())
	}
	return lines
}

// egressBypasses reports each workload that bypasses an egress IP.
func (m *member) egressBypasses(ctx context.Context) (all []problem.Problem) {
	egressIPs := m.state().EgressIPs
	if len(egressIPs) == 0 {
		return nil
	}
	for _, b := range m.agent.Bypasses(ctx, "", egressIPs) {
		if b.EgressIP != "" {
			all = append(all, b.Problem)
		}
	}
	return all
}

// policyBypasses reports the other bypasses, which every container on a Compose bridge may have.
func (d *Daemon) policyBypasses(ctx context.Context) (all []problem.Problem) {
	for _, b := range d.bypasses(ctx, "") {
		if b.EgressIP == "" {
			all = append(all, b.Problem.As(problem.Advice))
		}
	}
	return all
}

// Bypassing returns the local workloads that an egress IP selects, but that route around it.
func (h nodeService) Bypassing(ctx context.Context, egressIP overlay.EgressIP) (workloads []string, err error) {
	a := h.m.rpcAgent.Load()
	if a == nil {
		return nil, errStarting
	}

	found := a.Bypasses(ctx, "", []overlay.EgressIP{egressIP})
	for _, b := range found {
		if b.EgressIP != "" {
			workloads = append(workloads, b.Workload)
		}
	}
	return workloads, nil
}
