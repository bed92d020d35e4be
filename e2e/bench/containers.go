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

// containers measures what a network adds to the start of Docker's containers: one of heddle's, and
// a bridge of Docker's own beside it.
func (b *bench) containers(ctx context.Context) error { return b.docked(ctx, b.starting) }

// docked takes a step with Docker on the worker, if this machine has it.
func (b *bench) docked(ctx context.Context, step func(context.Context, engine) error) error {
	if err := dockerd.Missing(); err != nil {
		fmt.Fprintln(os.Stderr, "rows of Docker's containers are left out:", err)
		return nil
	}
	e, err := startEngine(ctx, b.c.Workers()[0])
	if err == nil {
		err = step(ctx, e)
	}
	return errors.Join(err, e.Close())
}

func (b *bench) starting(ctx context.Context, e engine) error {
	n := max(10, b.n/5)
	for i := range n {
		if err := makeNetwork(ctx, e, fmt.Sprintf("first-%d", i), "heddle"); err != nil {
			return err
		}
	}
	for name, args := range map[string][]string{
		"app": {"heddle"}, "near": {"heddle", "-o", "driver=bridge"}, "own": {"bridge"},
	} {
		if err := makeNetwork(ctx, e, name, args[0], args[1:]...); err != nil {
			return err
		}
		if _, err := e.run(ctx, "keep-"+name, name); err != nil {
			return err
		}
	}
	in := func(network string) func(int) string { return func(int) string { return network } }
	err := b.starts(ctx, e, n, 0, []start{
		{
			figure{Name: "docker run, network part, later on a node", Unit: "ms", Swarm: "322*"},
			in("app"),
		},
		{
			figure{
				Name: "docker run, the same, first of the network on a node", Unit: "ms",
				Swarm: "710*",
			}, func(i int) string { return fmt.Sprintf("first-%d", i) },
		},
		{figure{Name: "docker run, the same, a bridge of Docker's", Unit: "ms"}, in("own")},
		{figure{Name: "docker run, the same, a bridge of heddle's", Unit: "ms"}, in("near")},
	})
	if err != nil {
		return err
	}
	rows := b.figures[len(b.figures)-4:]
	b.add(figure{
		Name: "docker run, network part, against a bridge of Docker's", Unit: "ratio",
		Note: "of the medians above", Want: []want{atMost(median, 1)},
	}, []float64{rows[0].Median / rows[2].Median})
	return b.together(ctx, e)
}

// makeNetwork makes a network as a user of Docker does.
func makeNetwork(ctx context.Context, e engine, name, driver string, options ...string) error {
	args := []string{"network", "create", "-d", driver, name}
	if driver == "heddle" {
		args = append(args, "--ipam-driver", "heddle")
	}
	_, err := e.Do(ctx, append(args, options...)...)
	return err
}

// start is a container's in a network, which may be another each time.
type start struct {
	figure
	network func(i int) string
}

// starts measures starts in networks in turns, each less the one without a network in the same
// round. After each the engine has a rest: Swarm forgets late.
func (b *bench) starts(
	ctx context.Context, e engine, rounds int, rest time.Duration, kinds []start,
) error {
	whole, part := make([][]float64, len(kinds)), make([][]float64, len(kinds))
	for i := range rounds {
		none, err := e.startTime(ctx, "none", rest)
		if err != nil {
			return err
		}
		for k, s := range kinds {
			took, err := e.startTime(ctx, s.network(i), rest)
			if err != nil {
				return err
			}
			whole[k], part[k] = append(whole[k], took), append(part[k], took-none)
		}
	}
	for k, s := range kinds {
		s.Note = fmt.Sprintf("start less one without a network, in turns; the whole start takes %s ms", number(medianOf(whole[k])))
		b.add(s.figure, part[k])
	}
	return nil
}

// startTime is how many milliseconds the start of a container takes.
func (e engine) startTime(
	ctx context.Context, network string, rest time.Duration,
) (float64, error) {
	if err := e.create(ctx, "probe", network); err != nil {
		return 0, err
	}
	took, err := timed(func() error { return e.start(ctx, "probe") })
	return took, errors.Join(err, e.remove(ctx, "probe"), pause(ctx, time.After(rest)))
}

// together measures containers that are started at once.
func (b *bench) together(ctx context.Context, e engine) error {
	const many = 20
	for _, at := range []struct{ network, what string }{
		{"app", "a network of heddle"}, {"own", "a bridge of Docker's"}, {"none", "no network"},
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
		b.add(figure{
			Name: fmt.Sprintf("%d containers started at once, %s", many, at.what), Unit: "ms",
			Note: "until all run",
		}, took)
	}
	return nil
}

// bridges compares what containers of one host carry to each other, on a bridge of heddle's and on
// one of Docker's.
func (b *bench) bridges(ctx context.Context) error {
	return b.docked(ctx, func(ctx context.Context, e engine) error {
		ours, err := e.pair(ctx, "flow-heddle", "heddle", "-o", "driver=bridge", "--ipv6")
		if err != nil {
			return err
		}
		dockers, err := e.pair(ctx, "flow-docker", "bridge", "--ipv6", "--subnet", "fd00:202::/64")
		if err != nil {
			return err
		}
		dockers.name = "a bridge of Docker's"
		return b.against(ctx, ours, dockers, "bridge: ", nil)
	})
}

// pair makes a network with two containers.
func (e engine) pair(ctx context.Context, network, driver string, options ...string) (way, error) {
	w := way{addr: map[family]netip.Addr{}}
	if err := makeNetwork(ctx, e, network, driver, options...); err != nil {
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
