//go:build linux

package daemon

import (
	"cmp"
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/floatingip"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/steps"
)

// Transact sends a transaction to the managers. Before and after, it does what the router does for the
// call of each step.
func (r router) Transact(ctx context.Context, t overlay.Transaction) ([]overlay.StepResult, error) {
	if err := r.prepareSteps(ctx, t.Steps); err != nil {
		return nil, err
	}
	if err := r.checkAddressesFree(ctx, t.Steps); err != nil {
		return nil, err
	}

	recorder, answer := r.recording()
	results, err := recorder.Client.Transact(ctx, t)
	r.d.engines.Wake()
	if err != nil {
		return nil, err
	}
	r.notePublishingSteps(ctx, t.Steps)

	var group errgroup.Group
	group.SetLimit(maxParallelSteps)

	// All steps have one revision, so one round of queries confirms every restriction.
	if i := slices.IndexFunc(t.Steps, mayRestrict); i >= 0 && i < len(results) {
		group.Go(func() error {
			results[i].Warnings = append(results[i].Warnings, r.d.confirmChange(ctx, *answer, "")...)
			return nil
		})
	}
	for i := range min(len(results), len(t.Steps)) {
		group.Go(func() error {
			r.confirmStep(ctx, t.Steps[i], &results[i])
			return nil
		})
	}
	return results, group.Wait()
}

// maxParallelSteps is low, because each step may query every node.
const maxParallelSteps = 4

// prepareSteps refuses the names of node-local networks, and records users' updates of networks.
func (r router) prepareSteps(ctx context.Context, all []overlay.Step) error {
	labels := map[string]map[string]string{} // by a network's name and by its ID
	if slices.ContainsFunc(all, func(s overlay.Step) bool { return s.UpdateNetwork != nil }) {
		current, err := r.Definitions(ctx)
		if err != nil {
			return err
		}
		for _, n := range current.Networks {
			labels[n.Name], labels[string(n.ID)] = n.Labels, n.Labels
		}
	}

	for i, s := range all {
		switch {
		case s.CreateNetwork != nil && r.d.core.localNets.Has(s.CreateNetwork.Spec.Name):
			return steps.Failed(i, s, errNodeLocalExists(s.CreateNetwork.Spec.Name))
		case s.UpdateNetwork != nil && labels[s.Ref] != nil:
			*s.UpdateNetwork = docker.RecordChange(labels[s.Ref], *s.UpdateNetwork)
			labels[s.Ref][docker.LabelChanged] = s.UpdateNetwork.Labels[docker.LabelChanged]
		}
	}
	return nil
}

// confirmStep waits for the container engines to offer a new network, or for the nodes to install a policy.
func (r router) confirmStep(ctx context.Context, s overlay.Step, result *overlay.StepResult) {
	switch {
	case s.CreateNetwork != nil:
		if row, err := r.Client.Network(ctx, s.CreateNetwork.Spec.Name); err == nil {
			r.d.engines.AwaitNetwork(ctx, row)
		}
	case s.ApplyPolicy != nil || s.RemovePolicy:
		change, err := r.confirmPolicy(ctx, overlay.PolicyChange{NetworkID: overlay.NetworkID(s.Ref)})
		result.Warnings = append(result.Warnings, change.Warnings...)
		if err != nil {
			result.Error = err.Error()
		}
	}
}

// ProbeAddress returns the MAC of a machine that uses an address on this node's segment, or "".
func (d *Daemon) ProbeAddress(ctx context.Context, f overlay.FloatingAddress) (string, error) {
	if err := f.Validate(); err != nil {
		return "", err
	}
	return floatingip.Probe(ctx, d.core.segment(), f.Address, f.Interface)
}

// checkAddressesFree returns an error if another machine uses one of the new floating IPs. Their active
// nodes check that too, but only when the transaction's other changes have been made.
func (r router) checkAddressesFree(ctx context.Context, all []overlay.Step) error {
	m, err := r.d.membership.joined()
	if err != nil {
		return err
	}

	var group errgroup.Group
	group.SetLimit(maxParallelSteps)
	for i, s := range all {
		if s.CreateAddress == nil {
			continue
		}
		group.Go(func() error {
			addr := s.CreateAddress.Address
			mac := r.d.userOfAddress(ctx, m, *s.CreateAddress, all)
			if mac == "" {
				return nil
			}

			// If another writer has just created it, the machine is its active node.
			existing, err := r.Addresses(ctx)
			if err != nil || slices.ContainsFunc(existing, func(f overlay.FloatingRow) bool { return f.Address == addr }) {
				return err
			}
			return steps.Failed(i, s, steps.AddressInUse(addr, mac))
		})
	}
	return group.Wait()
}

// userOfAddress asks the nodes that could serve a floating IP after the steps. It returns the MAC of a
// machine that uses the address, unless one of them finds it free: sites may use the same subnet.
func (d *Daemon) userOfAddress(ctx context.Context, m *member, f overlay.FloatingAddress, all []overlay.Step) string {
	ctx, foundFree := context.WithCancel(ctx)
	defer foundFree()

	nodes := m.nodeRows()
	macs := make([]string, len(nodes))
	var group errgroup.Group
	group.SetLimit(maxParallelQueries)
	for i, row := range nodes {
		if ctx.Err() != nil || row.Status == "down" || !f.Selects(steps.Relabel(m.state().Nodes[row.ID], all)) {
			continue
		}
		probe := m.peers.Read(row.ID).ProbeAddress
		if row.Self {
			probe = d.ProbeAddress
		}
		group.Go(func() (err error) {
			if macs[i], err = probe(ctx, f); err == nil && macs[i] == "" {
				foundFree()
			}
			return err
		})
	}
	_ = group.Wait() // a node may be on another segment, or unreachable

	if ctx.Err() != nil {
		return ""
	}
	return cmp.Or(macs...)
}
