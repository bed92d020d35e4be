//go:build linux

package daemon

import (
	"context"
	"slices"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// containerProblems reports the engines and containers that are not running as they should.
func (d *Daemon) containerProblems(v nodeView) []problem.Problem {
	services := map[string][]overlay.ServiceSpec{}
	if v.member != nil {
		state := v.member.state()
		for _, s := range state.Services.All() {
			network, _ := state.Network(s.Network)
			services[network.Name] = append(services[network.Name], s.ServiceSpec)
		}
	}

	all := slices.Concat(judge.Unhealthy(v.endpoints, v.zones), d.engines.ContainerProblems(v.now, v.endpoints, services))
	if v.member == nil {
		return all
	}
	var applicants []judge.Applicant
	for _, a := range d.engines.Applicants(v.endpoints) {
		applicants = append(applicants, judge.Applicant(a))
	}
	return append(all, judge.OutsideNetworks(applicants, v.member.state(), d.core.resolver.Table())...)
}

// Absences returns this node's containers that have a name, but cannot be reached by it.
func (d *Daemon) Absences(ctx context.Context, q tracing.NameQuery) ([]tracing.Absence, error) {
	all := d.engines.ExplainName(ctx, q)
	for i := range all {
		all[i].Node = d.name()
	}
	return all, nil
}

// allAbsences is like Absences. A manager goes on to ask the other nodes, and omits those that do not answer.
func (d *Daemon) allAbsences(ctx context.Context, q tracing.NameQuery) []tracing.Absence {
	local, _ := d.Absences(ctx, q)
	m := d.membership.current()
	if len(local) > 0 || m == nil || m.state().Nodes[m.nodeID()].Role != overlay.Manager {
		return local
	}

	ctx, cancel := context.WithTimeout(ctx, m.latency().Extend(problemsTimeout, rpc.NodeTrips))
	defer cancel()
	return slices.Concat(askNodes(m.nodeRows(), func(row overlay.NodeRow) (found []tracing.Absence) {
		if row.Status != "down" {
			found, _ = d.inspector(row.ID).Absences(ctx, q)
		}
		return found
	})...)
}
