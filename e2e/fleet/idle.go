//go:build linux

package fleet

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Usage is what a daemon uses.
type Usage struct {
	CPU   float64 // percent of a core
	Bytes float64 // per second, sent and received on the underlay
	RSS   float64 // MiB
}

func (u Usage) String() string {
	return fmt.Sprintf("%.2f%% of a core, %.1f kB/s, %.0f MiB", u.CPU, u.Bytes/1000, u.RSS)
}

// Measure returns each host's usage while during runs.
func Measure(hosts []*lab.Host, during func() error) (map[*lab.Host]Usage, error) {
	type counters struct {
		at    time.Time
		cpu   time.Duration
		bytes int64
	}
	var failed error
	read := func(h *lab.Host) counters {
		cpu, cpuErr := h.CPU()
		bytes, bytesErr := cluster.UnderlayBytes(h)
		failed = errors.Join(failed, cpuErr, bytesErr)
		return counters{time.Now(), cpu, bytes}
	}
	before := map[*lab.Host]counters{}
	for _, h := range hosts {
		before[h] = read(h)
	}
	if err := during(); err != nil {
		return nil, err
	}
	usage := map[*lab.Host]Usage{}
	for _, h := range hosts {
		a, b := before[h], read(h)
		rss, err := h.RSS()
		failed = errors.Join(failed, err)
		seconds := b.at.Sub(a.at).Seconds()
		usage[h] = Usage{
			100 * (b.cpu - a.cpu).Seconds() / seconds, float64(b.bytes-a.bytes) / seconds,
			float64(rss) / (1 << 20),
		}
	}
	return usage, failed
}

// Idle returns the mean usage of the workers and the usage of the leader over a period without
// requests. It first waits for a quarter of that period, so that earlier work can finish.
func (f *Fleet) Idle(ctx context.Context, period time.Duration) (worker, leader Usage, err error) {
	h, err := f.awaitLeader(ctx)
	if err != nil {
		return worker, leader, err
	}
	if err := sleep(ctx, period/4); err != nil {
		return worker, leader, err
	}
	usage, err := Measure(f.members, func() error { return sleep(ctx, period) })
	workers := f.members[Managers:]
	for _, w := range workers {
		n := float64(len(workers))
		worker.CPU += usage[w].CPU / n
		worker.Bytes += usage[w].Bytes / n
		worker.RSS += usage[w].RSS / n
	}
	return worker, usage[h], err
}
