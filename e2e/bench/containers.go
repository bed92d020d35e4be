//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/dockerd"
)

// The targets for heddle's share of a start, relative to that of Docker's bridge. They allow for Docker's move
// of the interface into the container (decision 122).
const maxStartRatio, maxCrowdedStartRatio = 1.25, 1.4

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
	if err := b.compareStarts(ctx, e, "", maxStartRatio); err != nil {
		return err
	}
	err := b.measureStarts(ctx, e, n, 0, []startSeries{
		{
			result{Name: networkShare + "a node's first on a heddle overlay", Unit: "ms"},
			func(i int) string { return fmt.Sprintf("first-%d", i) },
		},
		seriesIn("near", "heddle bridge"),
	})
	if err != nil {
		return err
	}
	return errors.Join(b.concurrentStarts(ctx, e), b.crowdedStarts(ctx, e))
}

// compareStarts compares a heddle overlay with a Docker bridge. A share is the small difference of two
// noisy times, so it would be a poor divisor. Each round's extra time is divided by the median share instead.
func (b *bench) compareStarts(ctx context.Context, e engine, where string, maxRatio float64) error {
	const rounds = 60
	kinds := []startSeries{seriesIn("app", "heddle overlay"+where), seriesIn("own", "Docker bridge"+where)}
	times, err := e.startRounds(ctx, rounds, 0, kinds)
	if err != nil {
		return err
	}
	b.addShares(kinds, times)

	ours, dockers, none := times[0], times[1], times[2]
	share := medianOf(differences(dockers, none))
	var ratios []float64
	for _, extra := range differences(ours, dockers) {
		ratios = append(ratios, 1+extra/share)
	}
	low, high := medianInterval(ratios)
	b.add(result{
		Name: networkShare + "heddle overlay relative to Docker bridge" + where, Unit: "ratio",
		Note:     fmt.Sprintf("interleaved pairs; 95%% CI of the median %.2f to %.2f", low, high),
		Interval: []float64{low, high}, Targets: []target{atMost(median, maxRatio)},
	}, ratios)
	return nil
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

func seriesIn(network, what string) startSeries {
	return startSeries{result{Name: networkShare + what, Unit: "ms"}, func(int) string { return network }}
}

// measureStarts measures the network's share of each kind of start.
func (b *bench) measureStarts(
	ctx context.Context, e engine, rounds int, rest time.Duration, kinds []startSeries,
) error {
	times, err := e.startRounds(ctx, rounds, rest, kinds)
	if err == nil {
		b.addShares(kinds, times)
	}
	return err
}

// startRounds returns the times of each kind of start, followed by those of starts without a network.
// Each round has a random order, because the kernel is still cleaning up after the previous container.
// It pauses for rest after each start in a network, because Swarm cleans up asynchronously too.
func (e engine) startRounds(
	ctx context.Context, rounds int, rest time.Duration, kinds []startSeries,
) ([][]float64, error) {
	times := make([][]float64, len(kinds)+1)
	for i := range rounds {
		for _, k := range rand.Perm(len(times)) {
			network, pause := "none", time.Duration(0)
			if k < len(kinds) {
				network, pause = kinds[k].network(i), rest
			}
			took, err := e.startTime(ctx, network, pause)
			if err != nil {
				return nil, err
			}
			times[k] = append(times[k], took)
		}
	}
	return times, nil
}

// addShares reports the result of startRounds, less the start without a network in the same round.
func (b *bench) addShares(kinds []startSeries, times [][]float64) {
	for k, s := range kinds {
		s.Note = fmt.Sprintf("the whole start takes %s ms", formatNumber(medianOf(times[k])))
		b.add(s.result, differences(times[k], times[len(kinds)]))
	}
}

// differences subtracts each element of b from that of a.
func differences(a, b []float64) []float64 {
	out := make([]float64, len(a))
	for i := range a {
		out[i] = a[i] - b[i]
	}
	return out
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
	times := map[string][]float64{}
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
		times[at.network] = took
	}

	none := medianOf(times["none"])
	var ratios []float64
	for _, ours := range times["app"] {
		ratios = append(ratios, (ours-none)/(medianOf(times["own"])-none))
	}
	b.add(result{
		Name: fmt.Sprintf("%sheddle overlay relative to Docker bridge, %d at once", networkShare, many), Unit: "ratio",
		Targets: []target{atMost(median, maxCrowdedStartRatio)},
	}, ratios)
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
