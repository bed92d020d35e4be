//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"

	"github.com/heddle-net/heddle/cluster/rpc"
)

// AwaitPolicy waits until this node has tried to install a version of a policy.
func (d *Daemon) AwaitPolicy(ctx context.Context, q rpc.PolicyQuery) (outcome rpc.Outcome, err error) {
	a, err := d.membership.agent()
	if err != nil {
		return outcome, err
	}

	ctx, cancel := context.WithTimeout(ctx, rpc.ReadTimeout)
	defer cancel()
	refusal, err := a.AwaitPolicy(ctx, q.Network, q.Version)
	if refusal != nil {
		outcome.Refusal = oneLine(refusal)
	}

	// A power failure must not bring the previous policy back once this one is confirmed.
	if m := d.membership.current(); m != nil && refusal == nil && err == nil {
		err = m.watcher.Load().Save()
	}
	return outcome, err
}

// AwaitChange waits until this node has tried to apply a change.
func (d *Daemon) AwaitChange(ctx context.Context, c rpc.Change) (outcome rpc.Outcome, err error) {
	m, err := d.membership.joined()
	if err != nil {
		return outcome, errStarting // the manager that asks lists this node as a member
	}

	ctx, cancel := context.WithTimeout(ctx, rpc.ReadTimeout)
	defer cancel()
	if err := m.applyChange(ctx, c); err != nil {
		outcome.Refusal = oneLine(err)
	}
	return outcome, nil
}

// applyChange returns nil once a change is in force on this node, and would survive a power failure.
func (m *member) applyChange(ctx context.Context, c rpc.Change) error {
	watcher, g := m.watcher.Load(), m.gossip.Load()
	if watcher.AwaitRevision(ctx, c.Revision) != nil {
		return errors.New("no manager has delivered it; check `heddle status` there")
	}
	for node, removal := range m.state().Removals { // watchState may not have run yet
		if !g.Removed(node) {
			_ = g.AddRemoval(removal) // gossip counts failures
		}
	}

	if err := m.agent.AwaitClusterState(ctx, c.Network); err != nil {
		return err
	}
	if err := m.core.datapath().AwaitAllBalancers(ctx); err != nil {
		return err
	}
	if err := m.floating.AwaitRemovals(ctx); err != nil {
		return err
	}
	if err := watcher.Save(); err != nil {
		return fmt.Errorf("it is in force, but a reboot could undo it: %w", err)
	}
	return nil
}
