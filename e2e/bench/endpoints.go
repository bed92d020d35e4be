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
)

// endpoints measures how long a node takes to program a peer's 10,000 endpoints, and the cost of
// one more. The endpoints are only records: creating that many namespaces is slow, and their links
// would not fit on a bridge.
func (b *bench) endpoints(ctx context.Context) error {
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
	at, on := b.c.Host(1), b.c.Host(2)
	macs, err := b.crowd(ctx, network, 10_000)
	if err != nil {
		return err
	}
	begin := time.Now()
	if err := on.StartDaemon(); err != nil {
		return err
	}
	last, err := watchers[at].wait(ctx, time.Minute, macs, nil)
	if err != nil {
		return err
	}
	b.add(figure{
		Name: "node with 10,000 endpoints starts → all programmed on another node", Unit: "ms",
		Want: []want{atMost(most, 1000)},
		Note: "until the last of 40,000 kernel entries; includes verifying 10,000 signatures; both nodes share the cores",
	}, []float64{ms(last.Sub(begin))})
	b.add(figure{Name: "10,000 endpoints: first kernel entry → last", Unit: "ms"},
		[]float64{ms(last.Sub(watchers[at].first(begin)))})
	if err := b.oneMore(ctx, network, watchers[at], watchers[on]); err != nil {
		return err
	}
	rss, err := at.RSS()
	if err != nil {
		return err
	}
	b.add(figure{
		Name: "daemon RSS with 10,000 remote endpoints", Unit: "MiB",
		Want: []want{atMost(most, 100)},
	}, []float64{float64(rss) / (1 << 20)})
	return nil
}

// crowd stops the second host's daemon and writes n endpoint records into its store, which it
// publishes at its next start. It returns their MACs.
func (b *bench) crowd(ctx context.Context, network string, n int) ([]string, error) {
	on := b.c.Host(2)
	bin, err := cluster.Bin()
	if err != nil {
		return nil, err
	}
	if err := on.StopDaemon(); err != nil {
		return nil, err
	}
	out, err := on.Output(ctx, filepath.Join(bin, "heddle-crowd"), "/var/lib/heddle", network,
		fmt.Sprint(n))
	return strings.Fields(out), err
}

// oneMore repeatedly attaches and detaches an endpoint on the second host and measures the effect
// on the first.
func (b *bench) oneMore(ctx context.Context, network string, watchAt, watchOn *watcher) error {
	at, on := b.c.Host(1), b.c.Host(2)
	before, err := at.CPU()
	if err != nil {
		return err
	}
	api := client(on)
	s, err := repeat(b.n, func(i int) (float64, error) {
		name := fmt.Sprintf("more-%d", i)
		e, err := api.attach(ctx, name, network)
		if err != nil {
			return 0, err
		}
		ms, err := spread(watchOn, watchAt, e.MAC)
		if err != nil {
			return 0, fmt.Errorf("%s: %w", name, err)
		}
		if err := api.detach(ctx, name); err != nil {
			return 0, err
		}
		_, err = watchAt.wait(ctx, 5*time.Second, nil, []string{e.MAC})
		return ms, err
	})
	after, cpuErr := at.CPU()
	if err := errors.Join(err, cpuErr); err != nil {
		return err
	}
	b.add(figure{Name: "endpoint created → programmed on another node, with 10,000 endpoints", Unit: "ms"},
		s)
	b.add(figure{
		Name: "daemon CPU time per remote endpoint change, with 10,000 endpoints", Unit: "ms",
		Want: []want{atMost(most, 10)},
		Note: fmt.Sprintf("mean of %d changes", 2*len(s)),
	}, []float64{ms(after-before) / float64(2*len(s))})
	return nil
}
