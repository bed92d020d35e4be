//go:build linux

package main

import (
	"context"
	"fmt"
)

// manyNetworks is the number of networks that exist during the networks step.
const manyNetworks = 6000

// withManyNetworks measures writes and listing in a cluster with many networks.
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
	add := func(name string, n int, do func(i int) error) error {
		s, err := repeat(n, func(i int) (float64, error) {
			return timed(func() error { return do(i) })
		})
		b.add(result{
			Name: fmt.Sprintf("with %d networks: %s", manyNetworks, name), Unit: "ms",
		}, s)
		return err
	}
	name := func(i int) string { return fmt.Sprintf("more-%d", i) }
	if err := add("network create", b.n, func(i int) error {
		return api.createNetwork(ctx, name(i))
	}); err != nil {
		return err
	}
	if err := add("network rm", b.n, func(i int) error {
		return api.removeNetwork(ctx, name(i))
	}); err != nil {
		return err
	}
	return add("`heddle network ls`", max(5, b.n/5), func(int) error {
		_, err := b.c.Do(ctx, manager, "network", "ls")
		return err
	})
}
