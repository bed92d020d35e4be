package agent

import (
	"context"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// AwaitPolicy waits until this node has tried to install a network's policy as of a version, or a
// later one. It returns the kernel's refusal, or an error if the outcome is unknown. Both are nil if
// the policy is installed, or if the node does not use the network.
func (a *Agent) AwaitPolicy(
	ctx context.Context, id overlay.NetworkID, version overlay.PolicyVersion,
) (refusal, err error) {
	gen, err := a.planPolicy(ctx, id, version)
	if err != nil {
		return nil, err
	}

	err = a.Datapath.Wait(ctx, gen, datapath.Owner(id))
	if err == nil || ctx.Err() != nil {
		return nil, err
	}
	if refusal := a.Datapath.Err(datapath.Owner(id)); refusal != nil {
		return refusal, nil
	}
	return nil, err // a failure of the whole node, which may not have affected the policy
}

// planPolicy waits for a version of a network's policy, and returns a datapath generation that
// includes it.
func (a *Agent) planPolicy(
	ctx context.Context, id overlay.NetworkID, version overlay.PolicyVersion,
) (gen uint64, err error) {
	for {
		replanned := a.replanned.next()
		var behind bool
		err := a.do(ctx, func(st *state) {
			_, participates := st.Cluster.State().Leases[id][st.Self]
			n := st.networks[id]
			behind = participates && n != nil && n.def.PolicyVersion.Index < version.Index
			if !behind {
				gen = st.replan()
			}
		})
		if err != nil || !behind {
			return gen, err
		}

		select {
		case <-replanned:
		case <-ctx.Done():
			return 0, overlay.Errorf(overlay.Unavailable, "the node has not received the policy: %w", ctx.Err())
		}
	}
}
