//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
)

const percentOfCore = "% of a core"

// idlePeriod returns how long idle daemons are measured. By default it is a minute, so that it
// includes their slow periodic work.
func (b *bench) idlePeriod() time.Duration { return time.Duration(b.n) * 600 * time.Millisecond }

// whileIdle lets earlier work finish, and then measures the daemons of hosts and the dockerd
// processes of engines over the same period.
func (b *bench) whileIdle(ctx context.Context, hosts, engines []*lab.Host) (map[*lab.Host]fleet.Usage, error) {
	if err := fleet.Sleep(ctx, b.idlePeriod()/10); err != nil {
		return nil, err
	}
	pids := fleet.DaemonPIDs(hosts)
	for _, h := range engines {
		out, err := h.Output(ctx, "pidof", "-s", "dockerd")
		var pid int
		if _, scanErr := fmt.Sscan(out, &pid); err != nil || scanErr != nil {
			return nil, fmt.Errorf("%s: dockerd not found: %w", h.Name(), errors.Join(err, scanErr))
		}
		pids[h] = pid
	}
	return fleet.Measure(pids, func() error { return fleet.Sleep(ctx, b.idlePeriod()) })
}

// addIdle records the CPU time and traffic of hosts, and returns the medians.
func (b *bench) addIdle(name string, usage map[*lab.Host]fleet.Usage, hosts []*lab.Host, cpu ...target) (u fleet.Usage) {
	var used, bytes []float64
	for _, h := range hosts {
		used, bytes = append(used, usage[h].CPU), append(bytes, usage[h].Bytes/1000)
	}
	b.add(result{Name: name + ": CPU", Unit: percentOfCore, Targets: cpu}, used)
	b.add(result{Name: name + ": underlay traffic", Unit: "kB/s"}, bytes)
	return fleet.Usage{CPU: medianOf(used), Bytes: 1000 * medianOf(bytes)}
}

// idleClusters measures four idle clusters over the same period: the stage's, and three nodes each of this
// build, of the latest release and of Swarm. Each has one network, with one workload on every node.
func (b *bench) idleClusters(ctx context.Context) error {
	return b.besideRelease(ctx, 2, func(release *bench) error { return b.idleClustersBeside(ctx, release) })
}

func (b *bench) idleClustersBeside(ctx context.Context, release *bench) (err error) {
	if _, err := release.attachOnAll(ctx, "idle"); err != nil {
		return err
	}
	if _, err := b.attachOnAll(ctx, "idle"); err != nil {
		return err
	}
	small, err := newCluster(ctx, "bench", cluster.Config{Managers: 1, Workers: 2})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, small.Close()) }()
	if _, err := (&bench{c: small}).attachOnAll(ctx, "idle"); err != nil {
		return err
	}
	var swarmWorkers []*lab.Host
	if reason := dockerd.Missing(); reason != nil {
		fmt.Fprintln(os.Stderr, "skipping the comparison with Swarm:", reason)
	} else {
		s, startErr := newSwarmLab(ctx, 1, 2)
		if startErr != nil {
			return startErr
		}
		defer func() { err = errors.Join(err, s.close()) }()
		if err := s.runOnAll(ctx, "idle"); err != nil {
			return err
		}
		swarmWorkers = s.nodes()[1:]
	}
	leader, err := b.c.Leader(ctx, b.c.Host(1))
	if err != nil {
		return err
	}
	hosts := append([]*lab.Host{leader}, b.c.Workers()...)
	usage, err := b.whileIdle(ctx, slices.Concat(hosts, small.Workers(), release.c.Workers()), swarmWorkers)
	if err != nil {
		return err
	}
	size := fmt.Sprintf(", %d nodes", len(b.c.Hosts()))
	b.addIdle("idle leader"+size, usage, []*lab.Host{leader}, atMost(median, 2))
	b.addIdle("idle worker"+size, usage, b.c.Workers())
	ours := b.addIdle("idle worker, 3 nodes", usage, small.Workers())
	b.addIdleGrowth("idle worker, 3 nodes", usage, small.Workers(), release.c.Workers())
	if swarmWorkers == nil {
		return nil
	}
	theirs := b.addIdle("swarm: idle worker's dockerd, 3 nodes", usage, swarmWorkers)
	b.add(result{
		Name: "idle worker: CPU relative to a Swarm worker's dockerd", Unit: "ratio", Targets: []target{atMost(median, 1)},
		Note: fmt.Sprintf("over the same %.0f s; one workload on each node; excludes containerd", b.idlePeriod().Seconds()),
	}, []float64{ours.CPU / theirs.CPU})
	b.add(result{Name: "idle worker: underlay traffic relative to a Swarm worker", Unit: "ratio"},
		[]float64{ours.Bytes / max(theirs.Bytes, 1)})
	return nil
}

// runOnAll forms the swarm and runs a container on each node in a new overlay network.
func (s *swarmLab) runOnAll(ctx context.Context, network string) error {
	if err := new(bench).swarmJoins(ctx, s); err != nil {
		return err
	}
	if _, err := s.engines[s.Host(1)].createOverlay(ctx, network); err != nil {
		return err
	}
	for _, h := range s.nodes() {
		if _, err := s.engines[h].run(ctx, "idle", network); err != nil {
			return err
		}
	}
	return nil
}

// idleDense measures a dense node, and one of the latest release. It reuses one that an earlier step has left on the first worker.
func (b *bench) idleDense(ctx context.Context) error {
	return b.besideRelease(ctx, 2, func(release *bench) error { return b.idleDenseBeside(ctx, release) })
}

func (b *bench) idleDenseBeside(ctx context.Context, release *bench) error {
	dense, theirs := b.c.Workers()[0], release.c.Workers()[0]
	var growing errgroup.Group
	growing.Go(func() error { return release.growDense(ctx, theirs, 0, denseNetworks) })
	if _, err := localEndpoint(ctx, client(dense), denseName(0)+"-0"); err != nil {
		growing.Go(func() error { return b.growDense(ctx, dense, 0, denseNetworks) })
	}
	// A daemon does some work a while after a change, and one node may have grown later than the other.
	if err := errors.Join(growing.Wait(), fleet.Sleep(ctx, b.idlePeriod()/2)); err != nil {
		return err
	}
	usage, err := b.whileIdle(ctx, []*lab.Host{dense, theirs}, nil)
	if err != nil {
		return err
	}
	name := fmt.Sprintf("idle worker with %d workloads, %d networks and %[2]d published services",
		denseNetworks*denseBackends, denseNetworks)
	b.add(result{Name: name + ": CPU", Unit: percentOfCore, Targets: []target{atMost(median, 1)}}, []float64{usage[dense].CPU})
	b.add(result{Name: name + ": RSS", Unit: "MiB"}, []float64{usage[dense].RSS})
	b.addIdleGrowth(name, usage, []*lab.Host{dense}, []*lab.Host{theirs})
	return nil
}
