package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/steps"
)

var _ calls.Transactions = (*Manager)(nil)

const transactionStep = "transaction"

// Transact makes all changes of a transaction with one command, or none of them.
func (m *Manager) Transact(ctx context.Context, t overlay.Transaction) ([]overlay.StepResult, error) {
	for i, s := range t.Steps {
		if err := s.Validate(); err != nil {
			return nil, steps.Failed(i, s, err)
		}
		if calls.WhoMay(s) != calls.Member && rpc.CallerOf(ctx).Role != overlay.Manager {
			return nil, steps.Failed(i, s, rpc.ErrManagersOnly)
		}
	}

	results := make([]overlay.StepResult, len(t.Steps))
	isRetry, err := m.alreadyApplied(ctx, transactionStep)
	if !isRetry {
		err = m.commitTransaction(ctx, t, results)
	}
	if err != nil {
		return nil, err
	}

	m.observeSteps(ctx, t.Steps, results)
	return results, nil
}

// commitTransaction serves each step on a draft of the state, with all the checks of its ordinary call.
// It then proposes the commands that those calls have made.
func (m *Manager) commitTransaction(ctx context.Context, t overlay.Transaction, results []overlay.StepResult) error {
	if slices.ContainsFunc(t.Steps, steps.SetsPolicy) {
		m.policies.mu.Lock()
		defer m.policies.mu.Unlock()
	}

	copied, err := m.state.Draft(t.If)
	if err != nil {
		return err
	}
	drafter := newManager(&consensus{Config: m.Config, state: copied.State, draft: &draft{copied, m.consensus}}, m.raft)
	defer drafter.nodeClient.Close()

	stepCtx := rpc.WithRequest(ctx, "") // only the whole is retried
	for i, s := range t.Steps {
		if ctx.Err() != nil {
			return overlay.Errorf(overlay.Unavailable, "the leader checked only %d of %d steps in time", i, len(t.Steps))
		}
		if results[i].Warnings, err = drafter.draftStep(stepCtx, s); err != nil {
			return steps.Failed(i, s, err)
		}
	}

	_, err = propose[state.TransactionResult](ctx, m.consensus, transactionStep, copied.Transaction)
	return err
}

// draft takes the place of Raft while a transaction is built.
type draft struct {
	*state.Draft
	actual *consensus
}

func (d *draft) add(ctx context.Context, cmd state.Command) outcome {
	// The node has given up these addresses, whatever becomes of the transaction.
	if _, isRelease := cmd.(state.ReleaseAddresses); isRelease {
		if _, err := propose[state.GrantResult](ctx, d.actual, "", cmd); err != nil {
			return outcome{err: err}
		}
	}

	result, err := d.Add(cmd)
	return outcome{result: result, err: err}
}

// draftStep serves a step on a draft. What its call would wait for is left to observeStep.
func (m *Manager) draftStep(ctx context.Context, s overlay.Step) (warnings []string, err error) {
	switch {
	case s.CreateAddress != nil:
		return nil, m.addAddress(ctx, *s.CreateAddress)
	case s.CreateEgressIP != nil:
		_, err := m.addEgressIP(ctx, *s.CreateEgressIP)
		return nil, err
	case s.SetAddressOwner != "":
		addr, err := overlay.ParseAddr("address", s.Ref)
		if err != nil {
			return nil, err
		}
		return nil, m.setOwner(ctx, state.SetOwner{Address: addr, Owner: s.SetAddressOwner})
	case s.SetEgressIPOwner != "":
		return nil, m.setOwner(ctx, state.SetOwner{EgressIP: s.Ref, Owner: s.SetEgressIPOwner})
	}
	return steps.Run(ctx, m, s)
}

func (m *Manager) setOwner(ctx context.Context, cmd state.SetOwner) error {
	_, err := propose[state.TransactionResult](ctx, m.consensus, "owner", cmd)
	return err
}

// observeSteps adds to the results what only the nodes can tell, once they have the changes.
func (m *Manager) observeSteps(ctx context.Context, all []overlay.Step, results []overlay.StepResult) {
	ctx = rpc.WithRequest(ctx, "")
	if end, ok := ctx.Deadline(); ok { // leave time for the reply
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(end)*2/3)
		defer cancel()
	}

	deadline := time.Now().Add(m.forNodes(activeNodeTimeout))
	var g errgroup.Group
	g.SetLimit(nodeConcurrency)
	for i, s := range all {
		g.Go(func() error {
			warnings, err := m.observeStep(ctx, s, deadline)
			results[i].Warnings = append(results[i].Warnings, warnings...)
			if err != nil {
				results[i].Error = err.Error()
			}
			return nil
		})
	}
	_ = g.Wait() // errors are part of the results
}

func (m *Manager) observeStep(ctx context.Context, s overlay.Step, deadline time.Time) (warnings []string, err error) {
	switch {
	case s.CreateService != nil && len(s.CreateService.Publish) > 0:
		return m.portWarnings(ctx, s.CreateService.Network+"/"+s.CreateService.Name), nil
	case s.UpdateService != nil && s.UpdateService.OpensPorts():
		return m.portWarnings(ctx, s.Ref), nil

	case s.CreateAddress != nil:
		row, err := m.confirmAddress(ctx, *s.CreateAddress, deadline)
		if err != nil {
			return nil, err
		}
		return steps.AddressWarnings(row), nil
	case s.RemoveAddress:
		if addr, err := overlay.ParseAddr("address", s.Ref); err == nil && !m.floatingIPs.exists(addr) {
			m.voter.Forget(addr)
		}

	case s.CreateEgressIP != nil:
		for _, e := range m.state.FloatingAndEgressIPs().EgressIPs {
			if e.Name == s.CreateEgressIP.Name {
				// Its floating IP may take until the deadline.
				return steps.EgressIPWarnings(m.settledRow(ctx, e, deadline.Add(activeNodeTimeout))), nil
			}
		}
	}
	return nil, nil
}

// portWarnings returns a warning for each of a service's published ports on which a local process listens.
func (ss *services) portWarnings(ctx context.Context, ref string) []string {
	if ctx.Err() != nil {
		return []string{fmt.Sprintf("there was no time to check whether a process uses a port of service %s; run `heddle doctor`", ref)}
	}
	s, err := ss.findService(ref)
	if err != nil { // removed since
		return nil
	}
	return steps.ServiceWarnings(overlay.ServiceRow{Kept: ss.rowWithPortConflicts(ctx, *s, true).Kept})
}
