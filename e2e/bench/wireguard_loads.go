//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

// tunnels compares an encrypted overlay with a routed tunnel, inside an emulation.
type tunnels struct {
	b              *bench
	ours, baseline netPath
	senders        []*lab.Host // the first host of each path
}

// tunnelRow is one comparison. Its load returns speeds, and unit is that of their reciprocals, if they are shown.
type tunnelRow struct {
	name, unit string
	load       func(netPath) func() (flow, error)
	// Each of the rounds has new connections, and this many pairs.
	rounds, pairs int
	least         float64
}

const (
	besideStream = "round trip beside a TCP stream"
	// leastLatencyRatio means no worse than the baseline, within the noise of so few pairs.
	leastLatencyRatio = 0.9
)

func (t tunnels) count(ctx context.Context) error {
	err := t.compare(ctx, "counted",
		tunnelRow{"64-byte UDP", "instructions per packet", lockstepBursts.over, 1, 7, 1},
		tunnelRow{roundTrips, "instructions per round trip", lockstepRoundTrips.over, 1, 5, 1.05})
	if err != nil {
		return err
	}

	var latency loadedLatency
	defer latency.close()
	err = t.onSlowLink(ctx, func() error {
		return t.compare(ctx, "counted", tunnelRow{besideStream + " at 50 Mbit/s", "ms", latency.over, 1, 3, leastLatencyRatio})
	})
	if err != nil {
		return err
	}

	return inTurns(func() error {
		return t.compare(ctx, "counted on two CPUs",
			tunnelRow{"TCP stream", "instructions per byte", freeStream.over, 1, 11, 0.87},
			// This queue is as long as the stream's congestion window, which differs between connections.
			tunnelRow{besideStream, "ms", latency.over, 4, 1, leastLatencyRatio})
	})
}

func (t tunnels) time(ctx context.Context) error {
	return t.compare(ctx, "timed on two CPUs", tunnelRow{"TCP stream", "", freeStream.over, 1, 21, 0.85})
}

// onSlowLink runs step while each sender's NIC is a bottleneck with a FIFO queue.
func (t tunnels) onSlowLink(ctx context.Context, step func() error) error {
	tc := func(command string) (err error) {
		for _, h := range t.senders {
			err = errors.Join(err, h.Run(ctx, "sh", "-c", "tc qdisc "+command))
		}
		return err
	}
	if err := tc("add dev eth0 root tbf rate 50mbit burst 32k latency 20ms"); err != nil {
		return err
	}
	return errors.Join(step(), tc("del dev eth0 root"))
}

func (t tunnels) compare(ctx context.Context, method string, rows ...tunnelRow) error {
	for _, w := range []netPath{t.ours, t.baseline} {
		err := lab.InNetNS(w.from, func() error { // a flow is idle while the other of its pair runs
			return os.WriteFile("/proc/sys/net/ipv4/tcp_slow_start_after_idle", []byte("0"), 0)
		})
		if err != nil {
			return err
		}
	}

	for _, row := range rows {
		var r rates
		for range row.rounds {
			if err := r.round(ctx, row.pairs, row.load(t.ours), row.load(t.baseline)); err != nil {
				return fmt.Errorf("%s: %w", row.name, err)
			}
		}

		name := fmt.Sprintf("kernel WireGuard, %s: %s", method, row.name)
		low, high := medianInterval(r.ratios())
		ratio := result{
			Name: name + ", relative to " + t.baseline.name, Unit: "ratio",
			Interval: []float64{low, high}, Targets: []target{atLeast(median, row.least)},
			Note: fmt.Sprintf("speed in interleaved pairs; 95%% CI of the median %.3f to %.3f", low, high),
		}
		if row.unit != "" {
			ratio.Baseline = medianOf(reciprocals(r.baseline))
			t.b.add(result{Name: name, Unit: row.unit}, reciprocals(r.measured))
		}
		t.b.add(ratio, r.ratios())
	}
	return nil
}

func reciprocals(rates []float64) (costs []float64) {
	for _, rate := range rates {
		costs = append(costs, 1/rate)
	}
	return costs
}

// loadedLatency is a load of round trips beside a stream on a second connection. The stream has the
// kernel's default tuning, which decides how long the queues get.
type loadedLatency struct{ streams []flow }

// over returns a function that opens a flow, whose rate is in round trips per millisecond.
func (l *loadedLatency) over(w netPath) func() (flow, error) {
	buf := make([]byte, freeStream.size)
	return func() (flow, error) {
		stream, err := w.open(ipv4, unix.SOCK_STREAM, func(out, in int) (float64, error) { return freeStream.run(out, in, buf) })
		if err != nil {
			return flow{}, err
		}
		l.streams = append(l.streams, stream)
		return w.open(ipv4, unix.SOCK_STREAM, func(out, in int) (float64, error) { return roundTripsBeside(stream, out, in) })
	}
}

func (l *loadedLatency) close() {
	for _, s := range l.streams {
		s.close()
	}
}

// roundTripsBeside runs a stream, and returns the reciprocal of the median round-trip time meanwhile, in ms.
func roundTripsBeside(stream flow, out, in int) (float64, error) {
	const pause = 2 * time.Millisecond // so that round trips are a small part of the load
	done := unpinned(0, func() error { _, err := stream.run(); return err })
	var times []float64
	for buf := make([]byte, 1); ; {
		start := time.Now()
		for _, ends := range [][2]int{{out, in}, {in, out}} {
			if err := lockstepRoundTrips.turn(ends[0], ends[1], buf); err != nil {
				return 0, errors.Join(err, <-done)
			}
		}
		times = append(times, time.Since(start).Seconds()*1000)

		select {
		case err := <-done:
			return 1 / medianOf(times), err
		case <-time.After(pause):
		}
	}
}
