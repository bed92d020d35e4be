//go:build linux

package main

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"
)

// bandwidth measures TCP throughput as a share of a workload's bandwidth limit in each direction,
// and then the throughput of unlimited workloads in the same network.
func (b *bench) bandwidth(ctx context.Context) error {
	sender, receiver := b.c.Host(1), b.c.Host(2)
	if _, err := b.c.Do(ctx, sender, "network", "create", "limited", "--ipv6"); err != nil {
		return err
	}
	path, _, err := b.overlayPath(ctx, "limited")
	if err != nil {
		return err
	}
	for _, mbits := range []int{1, 10, 100, 1000} {
		rate := fmt.Sprint(mbits, "mbit")
		for i, flag := range []string{"--rate-out", "--rate-in"} {
			if _, err := b.c.Do(ctx, b.c.Host(1+i), "endpoint", "update", "flow", flag, rate); err != nil {
				return err
			}
			shares, err := path.sharesOfLimit(mbits)
			if err != nil {
				return fmt.Errorf("%s %s: %w", flag, rate, err)
			}
			b.add(result{
				Name: fmt.Sprintf("TCP throughput with %s %s", flag, rate), Unit: "% of the limit",
				Targets: []target{atLeast(median, 90), atMost(median, 100)},
			}, shares)
			if _, err := b.c.Do(ctx, b.c.Host(1+i), "endpoint", "update", "flow", flag, "unlimited"); err != nil {
				return err
			}
		}
	}

	alone, err := path.streamRates(streamBytes, rounds*pairs)
	if err != nil {
		return err
	}
	for _, h := range b.c.Hosts()[:2] {
		if _, err := b.c.Do(ctx, h, "attach", "slow", "--network", "limited", "--rate-in", "1mbit", "--rate-out", "1mbit"); err != nil {
			return err
		}
	}
	if err := b.awaitFastPath(ctx, "second stage"); err != nil {
		return fmt.Errorf("with limited workloads on %s and %s: %w", sender.Name(), receiver.Name(), err)
	}
	beside, err := path.streamRates(streamBytes, rounds*pairs)
	if err != nil {
		return err
	}
	b.add(result{Name: "TCP throughput without limited workloads", Unit: "Gbit/s"}, alone)
	b.add(result{Name: "TCP throughput beside limited workloads", Unit: "Gbit/s"}, beside)
	return nil
}

// sharesOfLimit returns the throughput of transfers that take a second at the limit, in percent of it.
func (w netPath) sharesOfLimit(mbits int) ([]float64, error) {
	rates, err := w.streamRates(mbits*1e6/8, 3)
	for i := range rates {
		rates[i] *= 100 * 1000 / float64(mbits)
	}
	return rates, err
}

// streamRates returns the rates in Gbit/s of n transfers over one connection, after one to warm up.
func (w netPath) streamRates(size, n int) (rates []float64, err error) {
	f, err := w.open(ipv4, unix.SOCK_STREAM, func(out, in int) (float64, error) {
		return sendStream(out, in, size, unpinned)
	})
	if err != nil {
		return nil, err
	}
	defer f.close()
	for range n + 1 {
		rate, err := f.run()
		if err != nil {
			return nil, err
		}
		rates = append(rates, rate)
	}
	return rates[1:], nil
}
