//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/simcluster"
)

const (
	changePairs = 15
	idlePeriod  = 10 * time.Second
	// quiet exceeds the longest time for which a daemon defers work.
	quiet = 2500 * time.Millisecond
	// ackWait is how long an attach waits for acknowledgements.
	ackWait = 100 * time.Millisecond
)

// simulatedStep measures the real daemons among simulated peers.
type simulatedStep struct {
	name string
	run  func(context.Context, *simcluster.Cluster, recorder) error
}

// recorder records one measurement of a step.
type recorder func(name string, value float64, want target)

// simulatedSteps can each run without the others. ingress is last, because its port stays.
var simulatedSteps = []simulatedStep{
	{"change", measureChange},
	{"burst", measureBurst},
	{"idle", measureIdle},
	{"memory", measureMemory},
	{"attach", measureAttach},
	{"resume", measureRestart},
	{"policy", measurePolicy},
	{"probes", measureProbes},
	{"ingress", measureIngress},
}

// amongPeers runs the selected steps in a new cluster of each size.
func (o options) amongPeers(ctx context.Context) (err error) {
	steps := slices.DeleteFunc(slices.Clone(simulatedSteps), func(s simulatedStep) bool {
		return !o.steps.MatchString(s.name)
	})
	results := &comparison{sizes: o.sizes}
	for i, size := range o.sizes {
		if len(steps) > 0 && size.nodes > 0 && err == nil {
			err = o.runAtSize(ctx, results, i, steps)
		}
	}
	if len(results.rows) == 0 {
		return err
	}

	t := &table{name: peersTable}
	results.fill(t)
	for _, line := range results.missed() {
		fmt.Println("missed target:", line)
	}
	if err != nil || slices.Contains(o.sizes[:], size{}) {
		return err
	}
	return o.publish(ctx, t)
}

func (o options) runAtSize(ctx context.Context, results *comparison, column int, steps []simulatedStep) (err error) {
	size := o.sizes[column]
	c, err := simcluster.New(ctx, "scale", simcluster.Config{Nodes: size.nodes, Endpoints: size.endpoints, Heddle: o.heddle, Quiet: quiet})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, o.finish(ctx, c.Lab, size.name()), c.Close()) }()
	if err := linkSockets(c.Lab); err != nil {
		return err
	}

	populate := func(ctx context.Context, c *simcluster.Cluster, _ recorder) error { return c.Populate(ctx) }
	for i, s := range append([]simulatedStep{{"populate", populate}}, steps...) {
		record := func(name string, value float64, want target) {
			results.add(s.name, name, column, value, want)
			fmt.Printf("  %s: %s\n", name, formatValue(value))
		}
		run := func() error {
			ctx, cancel := context.WithTimeout(ctx, o.limit)
			defer cancel()
			return s.run(ctx, c, record)
		}

		fmt.Printf("%s  %s: %s\n", time.Now().Format(time.TimeOnly), size, s.name)
		if o.profiles != "" && i > 0 {
			err = profile(ctx, c, filepath.Join(o.profiles, size.name()+"-"+s.name), run)
		} else {
			err = run()
		}
		if err != nil {
			return fmt.Errorf("step %s failed with %s: %w", s.name, size, err)
		}
	}
	return nil
}

func measureChange(ctx context.Context, c *simcluster.Cluster, record recorder) error {
	cost, err := c.ChangeCost(ctx, changePairs)
	if err == nil {
		record("CPU time per remote change, ms", ms(cost), target{maxRatio: 2})
	}
	return err
}

func measurePolicy(ctx context.Context, c *simcluster.Cluster, record recorder) error {
	return c.WithPolicy(ctx, func() error {
		cost, err := c.ChangeCost(ctx, changePairs)
		if err == nil {
			record("CPU time per remote change with a service and a policy, ms", ms(cost), target{maxRatio: 3})
		}
		return err
	})
}

func measureBurst(ctx context.Context, c *simcluster.Cluster, record recorder) error {
	delays, cost, err := c.Churn(ctx, 100, 100*time.Millisecond)
	if err != nil {
		return err
	}
	slices.Sort(delays)
	inTime, _ := slices.BinarySearch(delays, ackWait)
	record("of 100 changes at 10 a second, acknowledged later than 100 ms", float64(len(delays)-inTime), target{maxLarge: 5})
	record("median time until acknowledged, ms", ms(simcluster.Median(delays)), target{})
	record("mean CPU time per change, ms", ms(cost), target{})
	return nil
}

func measureIdle(ctx context.Context, c *simcluster.Cluster, record recorder) error {
	const period = 2 * time.Minute // the periodic repairs and the garbage collector each run at least once
	usage, err := fleet.Measure(fleet.DaemonPIDs([]*lab.Host{c.Worker}), func() error { return fleet.Sleep(ctx, period) })
	if err == nil {
		record("idle worker's CPU, % of a core", usage[c.Worker].CPU, target{})
		record("idle worker's traffic, kB/s", usage[c.Worker].Bytes/1000, target{})
	}
	return err
}

func measureProbes(ctx context.Context, c *simcluster.Cluster, record recorder) error {
	const budget = 200 // probes per second
	all := c.Nodes - simcluster.Daemons
	if err := c.AwaitNoProbes(ctx); err != nil {
		return err
	}

	for _, load := range []struct {
		name  string
		peers int
		want  target
	}{
		{"no traffic", 0, target{maxLarge: 1}},
		{"traffic to 20 peers", min(20, all), target{maxRatio: 1.2}},
		{"traffic to all peers", all, target{maxLarge: budget}},
	} {
		p, err := c.Probing(ctx, load.peers, idlePeriod)
		if err != nil {
			return err
		}
		record(load.name+": probes per second", p.PerSecond, load.want)
		if load.peers == 0 {
			continue
		}
		if p.PerSecond == 0 {
			return fmt.Errorf("the worker sent no probes despite %s", load.name)
		}
		record(load.name+": worker's CPU, % of a core", p.CPU, target{})
	}
	return c.AwaitNoProbes(ctx)
}

func measureMemory(_ context.Context, c *simcluster.Cluster, record recorder) error {
	return errors.Join(
		recordRSS(record, "RSS of a participating worker, MiB", c.Worker, target{maxLarge: 250}),
		recordRSS(record, "RSS of a worker outside the network, MiB", c.Bystander, target{}),
		recordRSS(record, "RSS of the manager, MiB", c.Manager, target{}))
}

func recordRSS(record recorder, name string, h *lab.Host, want target) error {
	rss, err := h.RSS()
	if err == nil {
		record(name, float64(rss>>20), want)
	}
	return err
}

func measureAttach(ctx context.Context, c *simcluster.Cluster, record recorder) error {
	for _, series := range []struct {
		name       string
		labelSizes []int
	}{
		{"12 attaches, four with 400 bytes of labels", slices.Repeat([]int{0, 0, 400}, 4)},
		{"4 attaches with 2 KiB of labels", slices.Repeat([]int{2048}, 4)},
	} {
		a, err := c.Attach(ctx, series.labelSizes)
		if err != nil {
			return err
		}
		record(series.name+": connections opened", float64(a.Connections), target{maxLarge: 12})
		record(series.name+": CPU time per attach, ms", ms(a.CPU), target{})
	}
	return nil
}

func measureRestart(ctx context.Context, c *simcluster.Cluster, record recorder) error {
	r, err := c.Restart(ctx)
	if err != nil {
		return err
	}
	record("restart with nothing missed: connections opened", float64(r.Connections), target{maxLarge: 10})
	record("restart with nothing missed: endpoint records fetched", float64(r.Records), target{maxLarge: float64(c.Endpoints) / 100})
	record("restart with nothing missed: MB sent and received", float64(r.Bytes)/1e6, target{})
	record("restart with nothing missed: CPU time, ms", ms(r.CPU), target{})
	return nil
}

func measureIngress(ctx context.Context, c *simcluster.Cluster, record recorder) error {
	rules, err := c.Publish(ctx)
	if err != nil {
		return err
	}
	record("most routing rules that an ingress reply passes", float64(rules), target{maxLarge: 70})
	return recordRSS(record, "RSS of a worker that only forwards a published port, MiB", c.Bystander, target{})
}
