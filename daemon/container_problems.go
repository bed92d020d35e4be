//go:build linux

package daemon

import (
	"context"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// containerProblems reports the engines and containers that are not running as they should.
func (d *Daemon) containerProblems(v nodeView) []problem.Problem {
	byService := sync.OnceValue(v.serviceNetworks)
	networksOf := func(service string) []string { return slices.Sorted(slices.Values(byService()[service])) }

	return slices.Concat(judge.Unhealthy(v.endpoints, v.zones), d.engines.ContainerProblems(v.now, v.endpoints, networksOf))
}

// serviceNetworks returns the names of the networks that have a service, by its name.
func (v nodeView) serviceNetworks() map[string][]string {
	if v.member == nil {
		return nil
	}
	state, networks := v.member.state(), map[string][]string{}
	for _, service := range state.Services.All() {
		if network, known := state.Network(service.Network); known {
			networks[service.Name] = append(networks[service.Name], network.Name)
		}
	}
	return networks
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
