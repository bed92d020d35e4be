//go:build linux

package main

import (
	"context"
	"fmt"

	"github.com/heddle-net/heddle/e2e/lab"
)

// The size of a dense node. Each network has one published service.
const (
	denseNetworks = 50
	denseBackends = 6 // in each network
)

// denseName returns the name of a dense node's network number i, which is also that of its service.
func denseName(i int) string { return fmt.Sprint("dense", i) }

// growDense creates the networks numbered from to to-1, each with a published service whose
// backends are on h.
func (b *bench) growDense(ctx context.Context, h *lab.Host, from, to int) error {
	for i := from; i < to; i++ {
		name := denseName(i)
		if err := client(b.c.Host(1)).createNetwork(ctx, name); err != nil {
			return err
		}
		if err := b.publish(ctx, name, name, 9000+i); err != nil {
			return err
		}
		for j := range denseBackends {
			if _, err := client(h).attachWith(ctx, map[string]any{
				"name": fmt.Sprint(name, "-", j), "network": name, "service": name,
			}); err != nil {
				return err
			}
		}
	}
	return nil
}
