package main

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
)

// networkInAudit returns a network whose policy has no rules.
func networkInAudit(name string) overlay.Network {
	n := overlay.Network{NetworkSpec: overlay.NetworkSpec{Name: name, Driver: overlay.DriverOverlay}}
	return n.WithPolicy(&overlay.NetworkPolicy{Mode: overlay.PolicyAudit}, 1)
}

func (fakeCluster) Policy(_ context.Context, network string) (overlay.PolicyRow, error) {
	return policy.Row(networkInAudit(network)), nil
}

func (fakeCluster) ApplyPolicy(_ context.Context, network string, r overlay.PolicyRequest) (overlay.PolicyChange, error) {
	return policy.Review(policy.Target{Network: networkInAudit(network)}, r.Policy)
}

func (fakeCluster) RemovePolicy(_ context.Context, network string) (overlay.PolicyChange, error) {
	return policy.Review(policy.Target{Network: networkInAudit(network)}, nil)
}
