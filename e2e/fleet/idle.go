//go:build linux

package fleet

import (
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

// DaemonPIDs returns the process ID of each host's daemon, or 0 if it is not running.
func DaemonPIDs(hosts []*lab.Host) map[*lab.Host]int {
	pids := map[*lab.Host]int{}
	for _, h := range hosts {
		pids[h] = 0
		if p := h.Daemon(); p != nil {
			pids[h] = p.PID()
		}
	}
	return pids
}

// Measure returns the usage of one process on each host while during runs.
func Measure(pids map[*lab.Host]int, during func() error) (map[*lab.Host]Usage, error) {
	processes, err := findProcesses(pids)
	if err != nil {
		return nil, err
	}
	type counters struct {
		at    time.Time
		cpu   time.Duration
		bytes int64
	}
	var failed error
	read := func(h *lab.Host) counters {
		cpu, cpuErr := processes[h].cpu()
		bytes, bytesErr := cluster.UnderlayBytes(h)
		failed = errors.Join(failed, cpuErr, bytesErr)
		return counters{time.Now(), cpu, bytes}
	}
	before := map[*lab.Host]counters{}
	for h := range pids {
		before[h] = read(h)
	}
	if err := during(); err != nil {
		return nil, err
	}
	usage := map[*lab.Host]Usage{}
	for h := range pids {
		a, b := before[h], read(h)
		rss, err := processes[h].rss()
		failed = errors.Join(failed, err)
		seconds := b.at.Sub(a.at).Seconds()
		usage[h] = Usage{100 * (b.cpu - a.cpu).Seconds() / seconds, float64(b.bytes-a.bytes) / seconds, rss}
	}
	return usage, failed
}
