//go:build linux

package daemon

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/policy"
)

var _ calls.Policies = router{}

// policiesOf returns the API that stores the policy of the network ref.
func (r router) policiesOf(ref string) calls.Policies {
	if r.d.inNoCluster() || r.local.has(ref) {
		return r.local
	}
	return r.Client
}

func (r router) Policy(ctx context.Context, ref string) (overlay.PolicyRow, error) {
	if m := r.d.membership.current(); m != nil && calls.ViewOf(ctx).Stale && !r.local.has(ref) {
		var all []overlay.Network
		for _, n := range m.state().All() {
			all = append(all, n)
		}
		n, err := overlay.Find("network", ref, all, func(n overlay.Network) (id, name string) { return string(n.ID), n.Name })
		return policy.Row(n), err
	}
	return r.policiesOf(ref).Policy(ctx, ref)
}

func (r router) ApplyPolicy(ctx context.Context, ref string, in overlay.PolicyRequest) (overlay.PolicyChange, error) {
	change, err := r.policiesOf(ref).ApplyPolicy(ctx, ref, in)
	if err != nil || in.DryRun {
		return change, err
	}
	return r.confirmPolicy(ctx, change)
}

func (r router) RemovePolicy(ctx context.Context, ref string) (overlay.PolicyChange, error) {
	change, err := r.policiesOf(ref).RemovePolicy(ctx, ref)
	if err != nil || !change.Changed {
		return change, err
	}
	return r.confirmPolicy(ctx, change)
}

func (o localNetworks) Policy(_ context.Context, ref string) (overlay.PolicyRow, error) {
	row, err := o.d.core.localNets.Row(ref)
	if err != nil {
		return overlay.PolicyRow{}, err
	}
	return policy.Row(o.d.localNetwork(row.ID)), nil
}

func (o localNetworks) ApplyPolicy(ctx context.Context, ref string, r overlay.PolicyRequest) (overlay.PolicyChange, error) {
	if err := calls.Unknown(ctx); err != nil { // an ignored key could widen a rule
		return overlay.PolicyChange{}, err
	}
	if r.Policy == nil {
		return overlay.PolicyChange{}, policy.ErrMissing
	}
	return o.setPolicy(ref, r)
}

func (o localNetworks) RemovePolicy(_ context.Context, ref string) (overlay.PolicyChange, error) {
	return o.setPolicy(ref, overlay.PolicyRequest{})
}

func (o localNetworks) setPolicy(
	ref string, r overlay.PolicyRequest,
) (overlay.PolicyChange, error) {
	row, err := o.d.core.localNets.Row(ref)
	if err != nil {
		return overlay.PolicyChange{}, err
	}
	change, err := policy.Review(policy.Target{Network: o.d.localNetwork(row.ID), Endpoints: row.Endpoints}, r.Policy)
	if err != nil || r.DryRun || !change.Changed {
		return change, err
	}
	err = o.d.core.localNets.SetPolicy(string(row.ID), r.Policy)
	o.logEvent(row, "updated", err)
	return change, err
}
