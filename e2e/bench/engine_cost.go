//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
)

// dockerHost is a host with its engine.
type dockerHost struct {
	engine
	host *lab.Host
}

// withTwoEngines runs a step with dockerd on the first worker, and on another host.
func (b *bench) withTwoEngines(ctx context.Context, other *lab.Host, step func(ours, theirs dockerHost) error) error {
	return b.withDocker(ctx, func(ctx context.Context, first engine) error {
		second, err := startEngine(ctx, other)
		if err == nil {
			err = step(dockerHost{first, b.c.Workers()[0]}, dockerHost{second, other})
		}
		return errors.Join(err, second.Close())
	})
}

// besidePlainDocker is like withTwoEngines with a host that has no heddle. Both hosts have the bridge own,
// and the network shared, which on the worker is an overlay.
func (b *bench) besidePlainDocker(ctx context.Context, step func(ours, plain dockerHost) error) error {
	return b.withTwoEngines(ctx, b.c.Spare()[0], func(ours, plain dockerHost) error {
		err := errors.Join(plain.host.StopDaemon(),
			createDockerNetwork(ctx, ours.engine, "own", "bridge"), createDockerNetwork(ctx, ours.engine, "shared", "heddle"),
			createDockerNetwork(ctx, plain.engine, "own", "bridge"), createDockerNetwork(ctx, plain.engine, "shared", "bridge"))
		if err != nil {
			return err
		}
		return step(ours, plain)
	})
}

// runMany starts n containers in a network.
func (e engine) runMany(ctx context.Context, n int, network string) error {
	for i := range n {
		if _, err := e.run(ctx, fmt.Sprintf("%s-%d", network, i), network); err != nil {
			return err
		}
	}
	return nil
}

// cpuOf returns the CPU time of some of the host's programs so far, in milliseconds.
func (d dockerHost) cpuOf(ctx context.Context, programs string) (float64, error) {
	out, err := d.host.Output(ctx, "sh", "-c",
		`for p in $(pidof $0); do cat /proc/$p/stat; done | awk '{ ticks += $14 + $15 } END { if (NR) print 10 * ticks }'`, programs)
	ms, parseErr := strconv.ParseFloat(strings.TrimSpace(out), 64)
	return ms, errors.Join(err, parseErr)
}

// cpuDuring returns the CPU time that programs use on two hosts during work, in milliseconds.
func cpuDuring(ctx context.Context, hosts [2]dockerHost, programs string, work func() error) (used [2]float64, err error) {
	add := func(sign float64) {
		for i, d := range hosts {
			ms, readErr := d.cpuOf(ctx, programs)
			used[i], err = used[i]+sign*ms, errors.Join(err, readErr)
		}
	}
	add(-1)
	err = errors.Join(err, work())
	add(1)
	return used, err
}

const enginePrograms = "dockerd containerd"

// engineCost measures how much work heddle causes Docker. It does the same work in turns on two hosts, one of which
// has only Docker, and counts dockerd and containerd. Forty containers run; any others are only created.
func (b *bench) engineCost(ctx context.Context) error {
	const running, all = 40, 400
	return b.besidePlainDocker(ctx, func(ours, plain dockerHost) error {
		hosts := [2]dockerHost{ours, plain}
		err := errors.Join(ours.runMany(ctx, running, "shared"), plain.runMany(ctx, running, "shared"), b.compareBridgeRuns(ctx, hosts, running))
		if err != nil {
			return err
		}

		period := 3 * b.idlePeriod() // by default, it includes a listing
		used, err := cpuDuring(ctx, hosts, enginePrograms, func() error { return fleet.Sleep(ctx, period) })
		if err != nil {
			return err
		}
		percent := 100 / float64(period.Milliseconds())
		b.add(result{
			Name: fmt.Sprintf("Docker's idle CPU with %d containers", running), Unit: percentOfCore,
			Note: "without heddle: " + formatNumber(used[1]*percent), Targets: []target{atMost(median, 0.3)},
		}, []float64{used[0] * percent})

		for i := running; i < all && err == nil; i++ {
			name := fmt.Sprint("stopped-", i)
			err = errors.Join(ours.create(ctx, name, "own"), plain.create(ctx, name, "own"))
		}
		return errors.Join(err, b.compareBridgeRuns(ctx, hosts, all))
	})
}

// compareBridgeRuns runs the same bridge containers on both hosts in turn. A round includes the seconds
// after them, in which heddle looks again.
func (b *bench) compareBridgeRuns(ctx context.Context, hosts [2]dockerHost, beside int) error {
	ratios, err := repeat(5, func(int) (float64, error) {
		used, err := cpuDuring(ctx, hosts, enginePrograms, func() error {
			for _, i := range rand.Perm(8) {
				if _, err := hosts[i%2].startTime(ctx, "own", 0); err != nil {
					return err
				}
			}
			return fleet.Sleep(ctx, 5*time.Second)
		})
		return used[0] / used[1], err
	})
	b.add(result{
		Name: fmt.Sprintf("Docker's CPU for four bridge containers beside %d others, relative to no heddle", beside), Unit: "ratio",
		Note: "dockerd and containerd; 40 of the others run", Targets: []target{atMost(median, 1.3)},
	}, ratios)
	return err
}

// idleAliases compares an idle daemon whose containers have many DNS rules with the latest release's.
func (b *bench) idleAliases(ctx context.Context) error {
	binary, err := released.Binary(ctx)
	if err != nil {
		return err
	}
	old := b.c.Workers()[1]
	err = old.StopDaemon()
	old.Install(binary)
	const setUp = `heddle network create app && heddle service create web --network app --port 80 \
		--alias '*.example.com' $(seq -f '--alias site%g.example.org' 10)`
	if err := errors.Join(err, old.StartDaemon(), b.c.Host(1).Run(ctx, "sh", "-c", setUp)); err != nil {
		return err
	}

	return b.withTwoEngines(ctx, old, func(ours, theirs dockerHost) error {
		for _, d := range []dockerHost{ours, theirs} {
			hasNetwork := func(ctx context.Context) error { return d.host.Run(ctx, "docker", "network", "inspect", "app") }
			if err := errors.Join(cluster.Eventually(ctx, time.Minute, hasNetwork), d.runMany(ctx, 20, "app")); err != nil {
				return err
			}
		}
		if err := fleet.Sleep(ctx, b.idlePeriod()/2); err != nil {
			return err
		}
		usage, err := b.whileIdle(ctx, b.c.Workers(), nil)
		b.add(result{
			Name: "idle CPU with 20 containers and 11 aliases, relative to " + releaseName, Unit: "ratio",
			Note: formatNumber(usage[ours.host].CPU) + " " + percentOfCore, Targets: []target{atMost(median, 1.2)},
		}, []float64{usage[ours.host].CPU / usage[old].CPU})
		return err
	})
}

// crowdedStarts repeats compareStarts with 40 more containers, half of them in each network.
func (b *bench) crowdedStarts(ctx context.Context, e engine) error {
	if err := errors.Join(e.runMany(ctx, 20, "app"), e.runMany(ctx, 20, "own")); err != nil {
		return err
	}
	return b.compareStarts(ctx, e, " beside 40 containers", maxCrowdedStartRatio)
}
