//go:build linux

package main

import (
	"context"
	"fmt"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// manyNetworks is the number of networks that exist during the networks step.
const manyNetworks = 6000

// withManyNetworks measures writes, listing and restarts in a cluster with many networks.
func (b *bench) withManyNetworks(ctx context.Context) error {
	manager := b.c.Host(1)
	clients, closeAll := persistentClients(manager, 8)
	defer closeAll()
	if err := distribute(clients, manyNetworks, func(a *api, i int) error {
		return a.createNetwork(ctx, fmt.Sprintf("there-%d", i))
	}); err != nil {
		return err
	}
	api := client(manager)
	add := func(name string, target []target, n int, do func(i int) error) error {
		s, err := repeat(n, func(i int) (float64, error) {
			return timed(func() error { return do(i) })
		})
		b.add(result{
			Name: fmt.Sprintf("with %d networks: %s", manyNetworks, name), Unit: "ms",
			Targets: target,
		}, s)
		return err
	}
	name := func(i int) string { return fmt.Sprintf("more-%d", i) }
	if err := add("network create", []target{atMost(median, 3)}, b.n, func(i int) error {
		return api.createNetwork(ctx, name(i))
	}); err != nil {
		return err
	}
	if err := add("network rm", []target{atMost(median, 3)}, b.n, func(i int) error {
		return api.removeNetwork(ctx, name(i))
	}); err != nil {
		return err
	}
	if err := add("`heddle network ls`", nil, max(5, b.n/5), func(int) error {
		_, err := b.c.Do(ctx, manager, "network", "ls")
		return err
	}); err != nil {
		return err
	}
	return add("only manager killed and restarted → next write accepted",
		[]target{atMost(median, 300)}, max(3, b.n/10), func(i int) error {
			if err := manager.KillDaemon(); err != nil {
				return err
			}
			if err := manager.StartDaemon(); err != nil {
				return err
			}
			return cluster.Eventually(ctx, 30*time.Second, func(ctx context.Context) error {
				return api.createNetwork(ctx, fmt.Sprintf("again-%d", i))
			})
		})
}
