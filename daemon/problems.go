//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/diag/inspection"
	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/stall"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
)

// problemState is what the daemon keeps between two readings of its problems.
type problemState struct {
	list     problems.List
	arrivals judge.Arrivals

	inspection  inspection.Cache         // of the problems for which the kernel sends no notification
	masqueraded judge.MasqueradedClients // owned by the running inspection

	// firewall is the latest reading by anyone. With an older one, a scrape would clear what `status` has found.
	firewall atomic.Pointer[[]problem.Problem]
}

// nodeView is the input that several sources of problems share.
type nodeView struct {
	now       time.Time
	name      string
	member    *member      // nil outside a cluster
	agent     *agent.Agent // nil while the node has no networks
	endpoints []overlay.Endpoint
	zones     map[overlay.NetworkID]*zone.Zone
}

// thisNode is the subject of the node's own problems.
var thisNode problem.Subject

// Problems returns this node's list of problems, and those that a manager can confirm from the other nodes' lists.
func (d *Daemon) Problems(ctx context.Context) ([]problem.Problem, error) {
	view := d.readProblems(ctx, recent)
	return append(view.Problems, view.Suspected...), nil
}

// readProblems updates the node's list from every source. It makes no network requests.
func (d *Daemon) readProblems(ctx context.Context, depth inspectionDepth) problems.View {
	v := nodeView{now: time.Now(), name: d.name(), member: d.membership.current(), zones: d.core.resolver.Zones()}
	if v.agent, _ = d.membership.agent(); v.agent != nil {
		v.endpoints, _ = v.agent.Endpoints(ctx) // ctx has ended, or the daemon is stopping
	}

	var found problems.Found
	exclusion := d.exclusion()
	if exclusion != nil {
		found.Released = problem.FromMessages(problem.NodeExcluded, thisNode, exclusion.Error())
	}
	switch {
	case v.member == nil:
		found.Released = append(found.Released, d.workloadProblems(ctx, v)...)
		found.Added = d.memberWorkloadProblems(ctx, v, depth)
	case exclusion == nil:
		found = v.member.problems(ctx, v)
		found.Released = slices.Concat(found.Released, d.workloadProblems(ctx, v), d.memberWorkloadProblems(ctx, v, depth))
	}

	found.Released = slices.Concat(found.Released,
		doctor.QuarantinedProblems(d.core.cfg.DataDir),
		problem.FromMessages(problem.CannotSave, thisNode, d.core.store.Problem()))
	failures := judge.Failures(v.name, lasting.Of(d.core.log).Current(), isDiskError, slices.Concat(found.Released, found.Added))
	found.Added = slices.Concat(found.Added, failures, d.containerProblems(v), d.failing.Report().Problems, d.inspect(ctx, v, depth))
	if ctx.Err() != nil {
		found.IsPartial = true
		found.Added = append(found.Added, problem.New(problem.NotChecked, thisNode, "the daemon is too slow to run all of its checks"))
	}
	return d.withReplicas(v, d.problems.list.Update(v.now, v.name, found, d.silences(v)))
}

func isDiskError(err error) bool {
	causes := []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EIO, stall.ErrStalled}
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) })
}

// name returns this node's name in its cluster, or else the one that it would join with.
func (d *Daemon) name() string {
	if m := d.membership.current(); m != nil {
		if row, isMember := m.self(); isMember {
			return row.Name
		}
	}
	name, _ := nodeName()
	return name
}

// exclusion returns why this node takes no part in a cluster that it has not left, or nil.
func (d *Daemon) exclusion() error {
	if m := d.membership.current(); m != nil {
		if _, isMember := m.self(); !isMember {
			return errRemoved
		}
	}
	_, reason := d.membership.exclusion()
	return reason
}

// workloadProblems reports the problems that belong in Found.Released on every node.
func (d *Daemon) workloadProblems(ctx context.Context, v nodeView) []problem.Problem {
	all := slices.Concat(
		d.core.kernelProblems(),
		judge.Drained(v.endpoints),
		problem.FromMessages(problem.NoSourceGuard, thisNode, unguardedWarnings(v.endpoints...)...),
		d.engines.OptionWarnings(v.endpoints),
	)
	if v.agent != nil {
		all = append(all, v.agent.PolicyWarnings(ctx)...)
	}
	return all
}

// memberWorkloadProblems reports the problems that belong in Found.Released only on a cluster member.
func (d *Daemon) memberWorkloadProblems(ctx context.Context, v nodeView, depth inspectionDepth) []problem.Problem {
	all := slices.Concat(judge.Lost(v.endpoints), balancerProblems(d.core.balancer.Errs()))
	if len(v.endpoints) > 0 && depth >= recent { // the other readers get them from inspect
		all = append(all, d.firewallProblems(v)...)
	}
	if v.agent != nil {
		all = append(all, v.agent.WorkloadProblems(ctx)...)
	}
	return append(all, d.engines.SyncProblems()...)
}

// kernelProblems reports the kernel objects that the reconciler cannot write.
func (c *core) kernelProblems() []problem.Problem {
	var messages []string
	for _, err := range c.reconciler.Status().Errors {
		messages = append(messages, err.Error())
	}
	slices.Sort(messages) // one cause can affect many owners
	return problem.FromMessages(problem.KernelState, thisNode, slices.Compact(messages)...)
}

// balancerProblems reports the namespaces in which load balancing could not be set up.
func balancerProblems(errs map[datapath.NS]error) []problem.Problem {
	var messages []string
	for ns, err := range errs {
		if datapath.FaultOf(err) == datapath.NoNamespace { // an attach is about to create it, or its workload is lost
			continue
		}
		messages = append(messages, fmt.Sprintf("workloads in %s cannot reach service VIPs: %v", ns, err))
	}
	slices.Sort(messages)
	return problem.FromMessages(problem.LoadBalancing, thisNode, messages...)
}

// silences collects the configuration's list and the labels of every object that this node reports on.
func (d *Daemon) silences(v nodeView) problems.Silences {
	s := problems.Silences{Everywhere: d.core.cfg.Silence}
	for _, n := range (dockerNode{d}).Networks() {
		s.AddLabels(problem.Network(n.Name), n.Labels)
	}
	for _, e := range v.endpoints {
		s.AddLabels(problem.Subject{Kind: problem.KindWorkload, Name: e.Name, Node: v.name}, e.Labels)
	}
	for name, labels := range d.engines.Labels() { // a stopped or misplaced container has no endpoint
		hasEndpoint := func(e overlay.Endpoint) bool { return e.Name == name }
		if labels[problem.LabelSilence] != "" && !slices.ContainsFunc(v.endpoints, hasEndpoint) {
			s.AddLabels(problem.Subject{Kind: problem.KindWorkload, Name: name, Node: v.name}, labels)
		}
	}
	if v.member == nil {
		return s
	}

	state := v.member.state()
	for _, service := range state.Services.All() {
		network, _ := state.Network(service.Network)
		s.AddLabels(problem.Service(network.Name, service.Name), service.Labels)
	}
	for _, node := range state.Nodes {
		if codes := s.AddLabels(problem.Node(node.Name), node.Labels); node.Name == v.name {
			s.Everywhere = slices.Concat(s.Everywhere, codes)
		}
	}
	return s
}

// problemsInterval returns the time between two readings that nobody has asked for. They only date the
// problems, and the interval grows with their cost.
func (d *Daemon) problemsInterval() time.Duration {
	const perWorkload, perNode = 2 * time.Second, 500 * time.Millisecond
	interval := time.Minute
	if table := d.core.resolver.Table(); table != nil {
		interval += time.Duration(len(table.Clients())) * perWorkload
	}
	if m := d.membership.current(); m != nil {
		interval += time.Duration(len(m.state().Nodes)) * perNode
	}
	return min(interval, 15*time.Minute)
}

// followProblems notes when workloads and backends come and go, which a later reading could not tell.
func (d *Daemon) followProblems(ctx context.Context) error {
	lastReading := time.Now()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-d.core.workloadsChanged:
		case <-time.After(d.problemsInterval() - time.Since(lastReading)):
		}

		isDue := time.Since(lastReading) >= d.problemsInterval() // the node may have grown meanwhile
		if isDue {
			d.readProblems(ctx, paced)
			lastReading = time.Now()
		}

		d.problems.arrivals.Observe(time.Now(), d.core.resolver.Table())
		if m := d.membership.current(); m != nil {
			m.observeServices(time.Now())
			m.saveHistory(isDue)
		}

		select { // the cost does not grow with the rate of changes
		case <-ctx.Done():
		case <-wake.Tick(time.Second):
		}
	}
}
