//go:build linux

package daemon

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
)

// problems returns the problems that need an operator's attention, with their remedies.
func (d *Daemon) problems(ctx context.Context, m *member, s overlay.Status, isMember bool) []string {
	if !isMember {
		return []string{errRemoved.Error()}
	}

	problems := m.clusterProblems(s.Peers)
	problems = append(problems, dataPathProblems(s.Peers, s.DataPaths)...)
	problems = append(problems, m.overdueKeys(s.Keys)...)
	problems = append(problems, m.conflicts(ctx)...)
	problems = append(problems, d.core.localNets.NameConflicts(m.networkNames())...)
	problems = append(problems, lostEndpointProblems(s.Endpoints)...)
	if _, warning := m.outdatedForServices(); warning != "" {
		problems = append(problems, warning)
	}
	if s.Networks > 0 {
		ports := append(m.dataPorts(), d.devicePorts(s.Endpoints)...)
		problems = append(problems, m.datapath().FirewallProblems(true, ports...)...)
	}

	return slices.Concat(
		problems,
		m.agent.MissingRecords(ctx),
		m.agent.ServiceProblems(ctx),
		d.policyWarnings(ctx),
		m.agent.ClosedPorts(ctx),
		m.aliasWarnings(),
		drainedWarnings(s.Endpoints),
		unguardedWarnings(s.Endpoints...),
		d.engineProblems(),
		d.optionWarnings(ctx),
		m.floating.Problems(),
		d.egressProblems(ctx, m),
		d.core.kernelProblems(),
		d.core.balancerProblems(),
	)
}

// clusterProblems describes the managers and peers that are failing, unreachable or outdated.
func (m *member) clusterProblems(peers []overlay.PeerStatus) (problems []string) {
	addf := func(format string, args ...any) { problems = append(problems, fmt.Sprintf(format, args...)) }

	if err := m.role.problem(); err != nil {
		addf("the manager on this node is not running: %s", oneLine(err))
	}
	if ahead := m.nodesAhead(); len(ahead) > 0 {
		addf("the cluster state on %s is ahead of the managers, whose disks were rolled back; run `heddle doctor` for the fix",
			overlay.Several(ahead))
	}
	if source, _ := m.watcher.Load().Source(); source == "" {
		addf("no manager is reachable: networks and leases cannot be changed, but workloads keep running with their addresses")
	}

	var ephemeral []string
	for _, p := range peers {
		switch {
		case p.State != "dead":
		case m.state().Nodes[p.Node].Ephemeral() > 0:
			ephemeral = append(ephemeral, p.Name)
		default:
			addf("node %s (%s) is unreachable; run `heddle doctor` for the fix", p.Name, p.Addr)
		}
	}
	if len(ephemeral) > 0 {
		addf("ephemeral nodes are unreachable (%s); `heddle node ls` shows when they will be removed, or why that is paused",
			overlay.Several(ephemeral))
	}

	if behind := m.managersBelow(overlay.Level); len(behind) > 0 && m.state().Level < overlay.Level {
		addf("feature level %d (%s) is waiting for %s; upgrade heddle there",
			overlay.Level, overlay.Features, strings.Join(behind, ", "))
	}
	if behind := m.tooOldForPolicies(); len(behind) > 0 {
		addf("%s cannot read a policy that has several tags or exclusions in a selector, and so follows no change to the cluster; upgrade heddle there",
			overlay.Several(behind))
	}
	return problems
}

// conflicts describes the addresses, MACs and keys that more than one node claims.
func (m *member) conflicts(ctx context.Context) []string {
	return slices.Concat(m.gossip.Load().Conflicts(), m.agent.Conflicts(ctx))
}

// lostEndpointProblems describes the lost endpoints that no container engine will reattach.
func lostEndpointProblems(endpoints []overlay.Endpoint) (problems []string) {
	for _, e := range endpoints {
		if e.State == overlay.EndpointLost && e.Container.ID == "" {
			problems = append(problems, fmt.Sprintf(
				"the network namespace of workload %s (%s) is gone, and its addresses are kept for 10 minutes; attach it again, or run `heddle detach %s`",
				e.Name, e.Namespace, e.Name))
		}
	}
	return problems
}

// corruptFiles describes this node's quarantined files, each with the command to run.
func (c *core) corruptFiles() (problems []string) {
	for _, finding := range doctor.QuarantinedFiles(c.cfg.DataDir) {
		problems = append(problems, fmt.Sprintf("%s: `%s`", finding.Found, finding.Mend))
	}
	return problems
}

// kernelProblems describes the kernel objects that the reconciler cannot write.
func (c *core) kernelProblems() (problems []string) {
	errs := c.reconciler.Status().Errors
	for _, owner := range slices.Sorted(maps.Keys(errs)) {
		// One cause can affect many owners.
		if line := oneLine(errs[owner]); !slices.Contains(problems, line) {
			problems = append(problems, line)
		}
	}
	return problems
}

// balancerProblems describes the namespaces in which load balancing could not be set up.
func (c *core) balancerProblems() (problems []string) {
	for ns, err := range c.balancer.Errs() {
		problems = append(problems, fmt.Sprintf("workloads in %s cannot reach service VIPs: %s", ns, oneLine(err)))
	}
	slices.Sort(problems)
	return problems
}

// oneLine returns the text of an error, which may join several, on a single line.
func oneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }
