//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/simcluster"
)

const (
	changePairs = 15
	// ackWait is how long an attach waits for acknowledgements.
	ackWait = 100 * time.Millisecond
)

// simulatedStep measures the real daemons among simulated peers.
type simulatedStep struct {
	name string
	run  func(context.Context, *simcluster.Cluster, recorder) error
}

// recorder records one measurement of a step.
type recorder func(name string, value float64)

// simulatedSteps can each run without the others. ingress is last, because its port stays.
var simulatedSteps = []simulatedStep{
	{"change", measureChange},
	{"burst", measureBurst},
	{"memory", measureMemory},
	{"attach", measureAttach},
	{"resume", measureRestart},
	{"policy", measurePolicy},
	{"ingress", measureIngress},
}

// amongPeers runs the selected steps in a new cluster of each size, and returns the results.
func (o options) amongPeers(ctx context.Context) (*comparison, error) {
	steps := slices.DeleteFunc(slices.Clone(simulatedSteps), func(s simulatedStep) bool {
		return !o.steps.MatchString(s.name)
	})
	results := &comparison{sizes: o.sizes}
	for i, size := range o.sizes {
		if len(steps) == 0 || size.nodes == 0 {
			continue
		}
		if err := o.runAtSize(ctx, results, i, steps); err != nil {
			return results, fmt.Errorf("%s: %w", size, err)
		}
	}
	return results, nil
}

func (o options) runAtSize(ctx context.Context, results *comparison, column int, steps []simulatedStep) (err error) {
	size := o.sizes[column]
	c, err := simcluster.New(ctx, "scale", simcluster.Config{Nodes: size.nodes, Endpoints: size.endpoints, Heddle: o.heddle})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, o.finish(ctx, c.Lab, size.name()), c.Close()) }()
	if err := linkSockets(c.Lab); err != nil {
		return err
	}

	populate := func(ctx context.Context, c *simcluster.Cluster, _ recorder) error { return c.Populate(ctx) }
	for i, s := range append([]simulatedStep{{"populate", populate}}, steps...) {
		record := func(name string, value float64) {
			results.add(s.name, name, column, value)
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
			return fmt.Errorf("step %s failed: %w", s.name, err)
		}
	}
	return nil
}

func ms(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func measureChange(ctx context.Context, c *simcluster.Cluster, record recorder) error {
	cost, err := c.ChangeCost(ctx, changePairs)
	if err == nil {
		record("CPU time per remote change, ms", ms(cost))
	}
	return err
}

func measurePolicy(ctx context.Context, c *simcluster.Cluster, record recorder) error {
	return c.WithPolicy(ctx, func() error {
		cost, err := c.ChangeCost(ctx, changePairs)
		if err == nil {
			record("CPU time per remote change with a service and a policy, ms", ms(cost))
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
	record("of 100 changes at 10 a second, acknowledged later than 100 ms", float64(len(delays)-inTime))
	record("median time until acknowledged, ms", ms(simcluster.Median(delays)))
	record("mean CPU time per change, ms", ms(cost))
	return nil
}

func measureMemory(_ context.Context, c *simcluster.Cluster, record recorder) error {
	return errors.Join(
		recordRSS(record, "RSS of a participating worker, MiB", c.Worker),
		recordRSS(record, "RSS of a worker outside the network, MiB", c.Bystander),
		recordRSS(record, "RSS of the manager, MiB", c.Manager))
}

func recordRSS(record recorder, name string, h *lab.Host) error {
	rss, err := h.RSS()
	if err == nil {
		record(name, float64(rss>>20))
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
		record(series.name+": connections opened", float64(a.Connections))
		record(series.name+": CPU time per attach, ms", ms(a.CPU))
	}
	return nil
}

func measureRestart(ctx context.Context, c *simcluster.Cluster, record recorder) error {
	r, err := c.Restart(ctx)
	if err != nil {
		return err
	}
	record("restart with nothing missed: connections opened", float64(r.Connections))
	record("restart with nothing missed: endpoint records fetched", float64(r.Records))
	record("restart with nothing missed: MB sent and received", float64(r.Bytes)/1e6)
	record("restart with nothing missed: CPU time, ms", ms(r.CPU))
	return nil
}

func measureIngress(ctx context.Context, c *simcluster.Cluster, record recorder) error {
	rules, err := c.Publish(ctx)
	if err != nil {
		return err
	}
	record("most routing rules that an ingress reply passes", float64(rules))
	return recordRSS(record, "RSS of a worker that only forwards a published port, MiB", c.Bystander)
}
