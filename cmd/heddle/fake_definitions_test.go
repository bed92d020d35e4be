package main

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

func (fakeCluster) Definitions(context.Context) (overlay.Definitions, error) {
	blue := overlay.NetworkSpec{Name: "blue", Driver: overlay.DriverOverlay, IPv4: true}
	return overlay.Definitions{
		Params:   overlay.Params{DataPathPort: 4789, PoolBits4: 24, PoolBits6: 64},
		Networks: []overlay.Network{{ID: sampleNetworks()[0].ID, NetworkSpec: blue}},
	}, nil
}

func (f fakeCluster) CreateNetworkWithPolicy(ctx context.Context, r overlay.NetworkWithPolicy) (overlay.NetworkRow, error) {
	return f.CreateNetwork(ctx, r.Spec)
}
