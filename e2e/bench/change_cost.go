//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/lab"
)

// settle is how long a CPU measurement continues after a change, to cover the work that the daemon
// defers.
const settle = 200 * time.Millisecond

// changeCost compares the CPU time of one more backend on a dense node with that on a node of a
// tenth of the size. It leaves the dense node in place.
func (b *bench) changeCost(ctx context.Context) error {
	h, size := b.c.Workers()[0], 0
	var costs [2][]float64
	for i, networks := range []int{denseNetworks / 10, denseNetworks} {
		if err := b.growDense(ctx, h, size, networks); err != nil {
			return err
		}
		size = networks
		if err := sleepUntil(ctx, time.After(2*time.Second)); err != nil { // let the node settle
			return err
		}
		var err error
		if costs[i], err = repeat(max(3, b.n/20), func(int) (float64, error) {
			return backendCost(ctx, h)
		}); err != nil {
			return err
		}
		b.add(result{
			Name: fmt.Sprintf("daemon CPU time per added backend, with %d workloads in %d networks",
				networks*denseBackends, networks),
			Unit: "ms", Note: "each network has a published service; includes the attach",
		}, costs[i])
	}
	var ratios []float64
	for _, dense := range costs[1] {
		ratios = append(ratios, dense/medianOf(costs[0]))
	}
	b.add(result{
		Name: "CPU time per change at ten times the size", Unit: "ratio",
		Targets: []target{atMost(median, 1.5)},
	}, ratios)
	return nil
}

// backendCost adds backends to the services of a dense node, one at a time, and removes them again.
// It returns the daemon's mean CPU time per addition, in milliseconds.
func backendCost(ctx context.Context, h *lab.Host) (float64, error) {
	const backends = 10
	name := func(i int) string { return fmt.Sprint("extra", i) }
	before, err := h.CPU()
	for i := 0; i < backends && err == nil; i++ {
		network := denseName(i % (denseNetworks / 10))
		_, err = client(h).attachWith(ctx,
			map[string]any{"name": name(i), "network": network, "service": network})
		err = errors.Join(err, sleepUntil(ctx, time.After(settle)))
	}
	after, cpuErr := h.CPU()
	if err = errors.Join(err, cpuErr); err != nil {
		return 0, err
	}
	var all errgroup.Group // concurrently, because each waits for its connections to drain
	for i := range backends {
		all.Go(func() error { return client(h).detach(ctx, name(i)) })
	}
	return ms(after-before) / backends, errors.Join(all.Wait(), sleepUntil(ctx, time.After(settle)))
}

// cpuPerNode returns the mean CPU time, in milliseconds, that the daemons of hosts spend on change.
// Elapsed time would add up the work of all hosts, because they share the cores.
func cpuPerNode(ctx context.Context, hosts []*lab.Host, change func() error) (float64, error) {
	before, err := totalCPU(hosts)
	if err != nil {
		return 0, err
	}
	if err := change(); err != nil {
		return 0, err
	}
	if err := sleepUntil(ctx, time.After(settle)); err != nil {
		return 0, err
	}

	after, err := totalCPU(hosts)
	return ms(after-before) / float64(len(hosts)), err
}

func totalCPU(hosts []*lab.Host) (time.Duration, error) {
	var total time.Duration
	for _, h := range hosts {
		used, err := h.CPU()
		if err != nil {
			return 0, err
		}
		total += used
	}
	return total, nil
}
