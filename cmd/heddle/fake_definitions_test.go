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
		Versions: map[string]string{overlay.VersionOfCluster: "c1"},
	}, nil
}

func (f fakeCluster) CreateNetworkWithPolicy(ctx context.Context, r overlay.NetworkWithPolicy) (overlay.NetworkRow, error) {
	return f.CreateNetwork(ctx, r.Spec)
}

func (f fakeCluster) Transact(ctx context.Context, t overlay.Transaction) (results []overlay.StepResult, _ error) {
	for _, s := range t.Steps {
		row, err := f.CreateNetworkWithPolicy(ctx, *s.CreateNetwork)
		if err != nil {
			return nil, err
		}
		results = append(results, overlay.StepResult{Warnings: row.Notes})
	}
	return results, nil
}
