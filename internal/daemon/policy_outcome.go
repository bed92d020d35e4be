//go:build linux

package daemon

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
)

// AwaitPolicy waits until this node has tried to install a version of a policy.
func (d *Daemon) AwaitPolicy(ctx context.Context, q rpc.PolicyQuery) (outcome rpc.PolicyOutcome, err error) {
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

// confirmPolicy waits for the nodes of a network whose policy was just stored or removed. It fails
// if one of them could not follow, and adds a warning for those whose outcome is unknown.
func (r router) confirmPolicy(ctx context.Context, change overlay.PolicyChange) (overlay.PolicyChange, error) {
	httpjson.Waiting(ctx, "the nodes to install the policy")
	id := string(change.NetworkID)
	row, err := r.policiesOf(id).Policy(ctx, id)
	if err != nil {
		change.Warnings = append(change.Warnings,
			fmt.Sprintf("the change is stored, but no node has confirmed it: %v", err))
		return change, nil
	}

	outcomes := r.d.policyOutcomes(ctx, rpc.PolicyQuery{Network: row.NetworkID, Version: row.Version})
	var refusals []string
	unknown := map[string][]string{} // the nodes for each reason
	for _, o := range outcomes {
		switch {
		case o.err != nil:
			unknown[o.err.Error()] = append(unknown[o.err.Error()], o.node)
		case o.Refusal != "":
			refusals = append(refusals, o.node+": "+o.Refusal)
		}
	}

	var warnings []string
	for reason, nodes := range unknown {
		warnings = append(warnings, fmt.Sprintf(
			"%s did not confirm the change, and may still use the previous policy: %s", overlay.Several(nodes), reason))
	}
	slices.Sort(warnings)

	if len(refusals) > 0 {
		return change, overlay.Errorf(overlay.Unsupported,
			"the policy change for network %s is stored, but failed on %d of %d nodes, which keep retrying; %s",
			row.Network, len(refusals), len(outcomes), strings.Join(append(refusals, warnings...), "; "))
	}
	change.Warnings = append(change.Warnings, warnings...)
	return change, nil
}

// nodeOutcome is a node's answer to a rpc.PolicyQuery.
type nodeOutcome struct {
	rpc.PolicyOutcome
	node string
	err  error
}

// policyOutcomes asks the nodes that may have workloads in a network.
func (d *Daemon) policyOutcomes(ctx context.Context, q rpc.PolicyQuery) []nodeOutcome {
	m := d.membership.current()
	name, _ := nodeName()
	nodes := []overlay.NodeRow{{Name: name, Self: true}}
	if m != nil {
		network, err := d.findNetwork(m, string(q.Network))
		isKnown := err == nil
		nodes = slices.DeleteFunc(m.nodeRows(), func(row overlay.NodeRow) bool {
			return !row.Self && isKnown && !network.mayBeOn(row.ID)
		})
	}

	outcomes := make([]nodeOutcome, len(nodes))
	var group errgroup.Group
	group.SetLimit(maxParallelQueries)
	for i, row := range nodes {
		outcome := &outcomes[i]
		outcome.node = row.Name
		group.Go(func() error {
			switch {
			case row.Self:
				outcome.PolicyOutcome, outcome.err = d.AwaitPolicy(ctx, q)
			case row.Status == "down":
				outcome.err = overlay.Errorf(overlay.Unavailable, "a node that is down installs it when it returns")
			default:
				outcome.PolicyOutcome, outcome.err = m.peers.Read(row.ID).AwaitPolicy(ctx, q)
			}
			return nil
		})
	}
	_ = group.Wait() // errors are part of the outcomes
	return outcomes
}
