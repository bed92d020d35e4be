//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/dockerd"
)

// containers measures how much time networking adds to a container start, for heddle's networks and
// for a Docker bridge.
func (b *bench) containers(ctx context.Context) error { return b.withDocker(ctx, b.containerStarts) }

// withDocker runs a step with dockerd on the first worker, or skips it if Docker is not installed.
func (b *bench) withDocker(ctx context.Context, step func(context.Context, engine) error) error {
	if err := dockerd.Missing(); err != nil {
		fmt.Fprintln(os.Stderr, "skipping the Docker benchmarks:", err)
		return nil
	}
	e, err := startEngine(ctx, b.c.Workers()[0])
	if err == nil {
		err = step(ctx, e)
	}
	return errors.Join(err, e.Close())
}

func (b *bench) containerStarts(ctx context.Context, e engine) error {
	n := max(10, b.n/5)
	for i := range n {
		if err := createDockerNetwork(ctx, e, fmt.Sprintf("first-%d", i), "heddle"); err != nil {
			return err
		}
	}
	for name, args := range map[string][]string{
		"app": {"heddle"}, "near": {"heddle", "-o", "driver=bridge"}, "own": {"bridge"},
	} {
		if err := createDockerNetwork(ctx, e, name, args[0], args[1:]...); err != nil {
			return err
		}
		if _, err := e.run(ctx, "keep-"+name, name); err != nil {
			return err
		}
	}
	in := func(network string) func(int) string { return func(int) string { return network } }
	err := b.measureStarts(ctx, e, n, 0, []startSeries{
		{
			result{Name: "network share of a container start, heddle overlay", Unit: "ms"},
			in("app"),
		},
		{
			result{
				Name: "network share of a container start, a node's first on a heddle overlay", Unit: "ms",
			}, func(i int) string { return fmt.Sprintf("first-%d", i) },
		},
		{result{Name: "network share of a container start, Docker bridge", Unit: "ms"}, in("own")},
		{result{Name: "network share of a container start, heddle bridge", Unit: "ms"}, in("near")},
	})
	if err != nil {
		return err
	}
	rows := b.results[len(b.results)-4:]
	b.add(result{
		Name: "network share of a container start, heddle overlay relative to Docker bridge", Unit: "ratio", Derived: true,
		Note: "computed from the medians above", Targets: []target{atMost(median, 1)},
	}, []float64{rows[0].Median / rows[2].Median})
	return b.concurrentStarts(ctx, e)
}

// createDockerNetwork creates a network with the Docker CLI.
func createDockerNetwork(ctx context.Context, e engine, name, driver string, options ...string) error {
	args := []string{"network", "create", "-d", driver, name}
	if driver == "heddle" {
		args = append(args, "--ipam-driver", "heddle")
	}
	_, err := e.Do(ctx, append(args, options...)...)
	return err
}

// startSeries describes a series of container starts. network returns the network for round i.
type startSeries struct {
	result
	network func(i int) string
}

// measureStarts measures the kinds of start interleaved, and subtracts the time of a start without
// a network in the same round. It pauses for rest after each, because Swarm cleans up
// asynchronously.
func (b *bench) measureStarts(
	ctx context.Context, e engine, rounds int, rest time.Duration, kinds []startSeries,
) error {
	total, part := make([][]float64, len(kinds)), make([][]float64, len(kinds))
	for i := range rounds {
		none, err := e.startTime(ctx, "none", 0)
		if err != nil {
			return err
		}
		for k, s := range kinds {
			took, err := e.startTime(ctx, s.network(i), rest)
			if err != nil {
				return err
			}
			total[k], part[k] = append(total[k], took), append(part[k], took-none)
		}
	}
	for k, s := range kinds {
		s.Note = fmt.Sprintf("the whole start takes %s ms", formatNumber(medianOf(total[k])))
		b.add(s.result, part[k])
	}
	return nil
}

// startTime returns the duration of one container start in milliseconds.
func (e engine) startTime(
	ctx context.Context, network string, rest time.Duration,
) (float64, error) {
	if err := e.create(ctx, "probe", network); err != nil {
		return 0, err
	}
	took, err := timed(func() error { return e.start(ctx, "probe") })
	return took, errors.Join(err, e.remove(ctx, "probe"), sleepUntil(ctx, time.After(rest)))
}

// concurrentStarts measures starting many containers at once.
func (b *bench) concurrentStarts(ctx context.Context, e engine) error {
	const many = 20
	for _, at := range []struct{ network, what string }{
		{"app", "heddle overlay"}, {"own", "Docker bridge"}, {"none", "no network"},
	} {
		took, err := repeat(3, func(int) (float64, error) {
			each := func(do func(ctx context.Context, name string) error) error {
				g, ctx := errgroup.WithContext(ctx)
				for i := range many {
					g.Go(func() error { return do(ctx, fmt.Sprintf("crowd-%d", i)) })
				}
				return g.Wait()
			}
			if err := each(func(ctx context.Context, name string) error {
				return e.create(ctx, name, at.network)
			}); err != nil {
				return 0, err
			}
			took, err := timed(func() error { return each(e.start) })
			return took, errors.Join(err, each(e.remove))
		})
		if err != nil {
			return err
		}
		b.add(result{
			Name: fmt.Sprintf("%d containers started at once, %s", many, at.what), Unit: "ms",
			Note: "until all are running",
		}, took)
	}
	return nil
}

// bridges compares traffic between containers on one host over a heddle bridge and a Docker bridge.
func (b *bench) bridges(ctx context.Context) error {
	return b.withDocker(ctx, func(ctx context.Context, e engine) error {
		ours, err := e.containerPair(ctx, "flow-heddle", "heddle", "-o", "driver=bridge", "--ipv6")
		if err != nil {
			return err
		}
		dockers, err := e.containerPair(ctx, "flow-docker", "bridge", "--ipv6", "--subnet", "fd00:202::/64")
		if err != nil {
			return err
		}
		dockers.name = "Docker bridge"
		return b.comparePaths(ctx, ours, dockers, "bridge: ", nil)
	})
}

// containerPair creates a network with two containers and returns the path between them.
func (e engine) containerPair(ctx context.Context, network, driver string, options ...string) (netPath, error) {
	w := netPath{addr: map[family]netip.Addr{}}
	if err := createDockerNetwork(ctx, e, network, driver, options...); err != nil {
		return w, err
	}
	for i, end := range []*string{&w.from, &w.to} {
		c, err := e.run(ctx, fmt.Sprintf("%s-%d", network, i), network)
		if err != nil {
			return w, err
		}
		at := c.NetworkSettings.Networks[network]
		*end, w.addr[ipv4], w.addr[ipv6] = e.NetNS(c), at.IPAddress, at.GlobalIPv6Address
	}
	return w, nil
}
