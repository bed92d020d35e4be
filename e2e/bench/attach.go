//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// attachFirst measures a node's first attach to a network, which has to acquire a lease.
func (b *bench) attachFirst(ctx context.Context) error {
	other, h := client(b.c.Host(4)), client(b.c.Host(5))
	name := func(i int) string { return fmt.Sprintf("first-%d", i) }
	s, err := repeat(max(5, b.n/5), func(i int) (float64, error) {
		if err := other.createNetwork(ctx, name(i)); err != nil {
			return 0, err
		}
		if _, err := other.attach(ctx, "other", name(i)); err != nil {
			return 0, err
		}
		ms, err := timed(func() error { _, err := h.attach(ctx, "first", name(i)); return err })
		if err != nil {
			return 0, err
		}
		return ms, errors.Join(other.detach(ctx, "other"), h.detach(ctx, "first"))
	})
	if err != nil {
		return err
	}
	b.add(result{
		Name: "API attach, a node's first to the network", Unit: "ms",
		Targets: []target{atMost(median, 40)},
	}, s)
	for i := range s {
		if err := b.removeNetwork(ctx, name(i)); err != nil {
			return err
		}
	}
	return nil
}

// removeNetwork deletes an empty network and waits until it is gone from every host's kernel, so
// that it does not affect later steps.
func (b *bench) removeNetwork(ctx context.Context, net string) error {
	var rows []cluster.Network
	if err := client(b.c.Host(1)).Get(ctx, "/v1/networks", &rows); err != nil {
		return err
	}
	i := slices.IndexFunc(rows, func(n cluster.Network) bool { return n.Name == net })
	if i < 0 {
		return fmt.Errorf("network %s is not listed", net)
	}
	if err := client(b.c.Host(1)).removeNetwork(ctx, net); err != nil {
		return err
	}
	ns := "/run/netns/heddle-" + rows[i].ID[:12] // Network.Namespace is set only on nodes with a workload
	return cluster.Eventually(ctx, 20*time.Second, func(context.Context) error {
		for _, h := range b.c.Hosts() {
			if _, err := os.Stat(h.Path(ns)); err == nil {
				return fmt.Errorf("%s still has network %s in its kernel", h.Name(), net)
			}
		}
		return nil
	})
}

// attachOnAll creates a network with one endpoint on each host. The returned function detaches them
// and removes the network.
func (b *bench) attachOnAll(
	ctx context.Context, net string, subnets ...string,
) (func() error, error) {
	if err := client(b.c.Host(1)).createNetwork(ctx, net, subnets...); err != nil {
		return nil, err
	}
	for _, h := range b.c.Hosts() {
		if _, err := client(h).attach(ctx, net+"-"+h.Name(), net); err != nil {
			return nil, err
		}
	}
	return func() error {
		for _, h := range b.c.Hosts() {
			if err := client(h).detach(ctx, net+"-"+h.Name()); err != nil {
				return err
			}
		}
		return b.removeNetwork(ctx, net)
	}, nil
}

// clientBinary is the binary that packages and `make install` install as heddle.
const clientBinary = "heddle-client"

// attachWarm measures attaches on a node that already has a lease, with five other participants. It
// alternates between the API and the CLI.
func (b *bench) attachWarm(ctx context.Context) error {
	cleanup, err := b.attachOnAll(ctx, "warm")
	if err != nil {
		return err
	}
	host := b.c.Host(5)
	api := client(host)
	var apiSamples, cliSamples []float64
	for i := range b.n {
		name := fmt.Sprintf("warm-%d", i)
		for _, via := range []struct {
			attach  func() error
			samples *[]float64
		}{
			{func() error { _, err := api.attach(ctx, name, "warm"); return err }, &apiSamples},
			{
				func() error {
					return host.Run(ctx, clientBinary, "attach", name, "--network", "warm")
				}, &cliSamples,
			},
		} {
			ms, err := timed(via.attach)
			if err != nil {
				return err
			}
			*via.samples = append(*via.samples, ms)
			if err := api.detach(ctx, name); err != nil {
				return err
			}
		}
	}
	b.add(result{
		Name: "API attach with an existing lease, 6 participants", Unit: "ms",
		Targets: []target{atMost(p99, 15)},
	}, apiSamples)
	b.add(result{
		Name: "`heddle attach`, including process startup", Unit: "ms",
		Note: "interleaved with the API attaches", Targets: []target{atMost(median, 12)},
	}, cliSamples)
	return cleanup()
}

// convergence measures the time from an endpoint's last FDB entry on its own node to its last entry
// on another node.
func (b *bench) convergence(ctx context.Context) error {
	cleanup, err := b.attachOnAll(ctx, "conv")
	if err != nil {
		return err
	}
	observer, origin := b.c.Host(6), b.c.Host(5)
	remoteWatcher, err := watchNetwork(ctx, b.c, observer, "conv")
	if err != nil {
		return err
	}
	defer remoteWatcher.close()
	originWatcher, err := watchNetwork(ctx, b.c, origin, "conv")
	if err != nil {
		return err
	}
	defer originWatcher.close()
	api := client(origin)
	s, err := repeat(b.n, func(i int) (float64, error) {
		name := fmt.Sprintf("conv-%d", i)
		e, err := api.attach(ctx, name, "conv")
		if err != nil {
			return 0, err
		}
		ms, err := propagationDelay(originWatcher, remoteWatcher, e.MAC)
		if err != nil {
			return 0, fmt.Errorf("convergence of %s: %w", name, err)
		}
		return ms, api.detach(ctx, name)
	})
	b.add(result{
		Name: "endpoint created → programmed on another node, 6 hosts", Unit: "ms",
		Targets: []target{atMost(median, 3), atMost(p99, 20)},
	}, s)
	return errors.Join(err, cleanup())
}
