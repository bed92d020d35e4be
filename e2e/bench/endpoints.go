//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// manyEndpoints measures the CPU time that a node needs for a peer's 10,000 endpoints, and for
// one more. The endpoints are only records: creating that many namespaces is slow, and their
// links would not fit on a bridge.
func (b *bench) manyEndpoints(ctx context.Context) error {
	const network = "crowd"
	if _, err := b.attachOnAll(ctx, network, "10.192.0.0/16"); err != nil {
		return err
	}
	// Start watching while the network is small, because watchAll inspects it with all its
	// endpoints.
	watchers, closeAll, err := b.watchAll(ctx, network)
	if err != nil {
		return err
	}
	defer closeAll()
	observer, origin := b.c.Host(1), b.c.Host(2)
	macs, err := b.writeEndpointRecords(ctx, network, 10_000)
	if err != nil {
		return err
	}
	cost, err := cpuPerNode(ctx, []*lab.Host{observer}, func() error {
		if err := origin.StartDaemon(); err != nil {
			return err
		}
		_, err := watchers[observer].wait(ctx, time.Minute, macs, nil)
		return err
	})
	if err != nil {
		return err
	}
	b.add(result{
		Name: "daemon CPU time to program 10,000 remote endpoints", Unit: "ms",
		Note: "10,000 signatures and 40,000 kernel entries",
	}, []float64{cost})

	if err := b.measureExtraEndpoint(ctx, network, watchers[observer], watchers[origin]); err != nil {
		return err
	}
	rss, err := observer.RSS()
	if err != nil {
		return err
	}
	b.add(result{
		Name: "daemon RSS with 10,000 remote endpoints", Unit: "MiB",
		Targets: []target{atMost(statMax, 100)},
	}, []float64{float64(rss) / (1 << 20)})
	return nil
}

// writeEndpointRecords stops the second host's daemon and writes n endpoint records into its store,
// which it publishes at its next start. It returns their MACs.
func (b *bench) writeEndpointRecords(ctx context.Context, network string, n int) ([]string, error) {
	origin := b.c.Host(2)
	bin, err := cluster.Bin()
	if err != nil {
		return nil, err
	}
	if err := origin.StopDaemon(); err != nil {
		return nil, err
	}
	out, err := origin.Output(ctx, filepath.Join(bin, "heddle-crowd"), "/var/lib/heddle", network,
		fmt.Sprint(n))
	return strings.Fields(out), err
}

// measureExtraEndpoint repeatedly attaches and detaches an endpoint on the second host and measures
// the effect on the first.
func (b *bench) measureExtraEndpoint(ctx context.Context, network string, remoteWatcher, originWatcher *fdbWatcher) error {
	observer, origin := b.c.Host(1), b.c.Host(2)
	before, err := observer.CPU()
	if err != nil {
		return err
	}
	api := client(origin)
	s, err := repeat(b.n, func(i int) (float64, error) {
		name := fmt.Sprintf("more-%d", i)
		e, err := api.attach(ctx, name, network)
		if err != nil {
			return 0, err
		}
		ms, err := propagationDelay(originWatcher, remoteWatcher, e.MAC)
		if err != nil {
			return 0, fmt.Errorf("%s: %w", name, err)
		}
		if err := api.detach(ctx, name); err != nil {
			return 0, err
		}
		_, err = remoteWatcher.wait(ctx, 5*time.Second, nil, []string{e.MAC})
		return ms, err
	})
	after, cpuErr := observer.CPU()
	if err := errors.Join(err, cpuErr); err != nil {
		return err
	}
	b.add(result{Name: "endpoint created → programmed on another node, with 10,000 endpoints", Unit: "ms"},
		s)
	b.add(result{
		Name: "daemon CPU time per remote endpoint change, with 10,000 endpoints", Unit: "ms",
		Note: fmt.Sprintf("mean of %d changes", 2*len(s)),
	}, []float64{ms(after-before) / float64(2*len(s))})
	return nil
}
