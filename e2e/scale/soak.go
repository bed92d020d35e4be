//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
)

// resources lists what the soak test samples on each host, in the order of sample's result. slack
// is the growth that is not yet a leak.
var resources = []struct {
	name  string
	slack float64
}{
	{"heap KiB", 512},
	{"RSS KiB", 8192},
	{"goroutines", 5},
	{"descriptors", 5},
	{"kernel objects", 5},
	{"disk KiB", 1024},
}

const (
	soakPause = 700 * time.Millisecond // after each change
	// samples is the most that are taken of each resource. There is at most one for each cycle.
	samples = 60
)

// soakTest runs churn and returns an error if a host's use of any resource grows.
func (o options) soakTest(ctx context.Context, f *fleet.Fleet) error {
	limited := func(fn func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(ctx, o.limit)
		defer cancel()
		return fn(ctx)
	}
	if err := limited(func(ctx context.Context) error {
		if _, err := f.Run(ctx, fleet.GrowTo(len(f.Hosts()))); err != nil {
			return err
		}
		return f.FillBuffers(ctx)
	}); err != nil {
		return err
	}
	series := map[*lab.Host][][]float64{} // by resource
	for _, h := range f.Hosts() {
		series[h] = make([][]float64, len(resources))
	}
	begin, cycles, taken := time.Now(), 0, 0
	for ; time.Since(begin) < o.soak; cycles++ {
		if err := limited(func(ctx context.Context) error { return f.Cycle(ctx, cycles, soakPause) }); err != nil {
			return fmt.Errorf("cycle %d failed: %w", cycles, err)
		}
		if time.Since(begin) < o.soak/samples*time.Duration(taken) {
			continue
		}
		taken++
		total := make([]float64, len(resources))
		for _, h := range f.Hosts() {
			values, err := sample(ctx, h)
			if err != nil {
				return fmt.Errorf("%s: failed to take a sample: %w", h.Name(), err)
			}
			for i, v := range values {
				series[h][i], total[i] = append(series[h][i], v), total[i]+v
			}
		}
		var line []string
		for i, r := range resources {
			line = append(line, fmt.Sprintf("%s %.0f", r.name, total[i]))
		}
		fmt.Printf("%6s  all hosts: %s\n", time.Since(begin).Round(time.Second), strings.Join(line, ", "))
	}
	if taken < minSamples {
		return fmt.Errorf("only %d samples were taken, and %d are needed; use a longer -soak", taken, minSamples)
	}
	fmt.Printf("%d cycles; medians of the second and the last quarter of %d samples:\n", cycles, taken)
	var leaks error
	for i, r := range resources {
		fmt.Printf("%-15s", r.name)
		for _, h := range f.Hosts() {
			t := trendOf(series[h][i], r.slack)
			fmt.Printf("  %s %.0f → %.0f", h.Name(), t.early, t.late)
			if t.grows {
				leaks = errors.Join(leaks, fmt.Errorf("%s: %s grew from %.0f to %.0f", h.Name(), r.name, t.early, t.late))
			}
		}
		fmt.Println()
	}
	return leaks
}

// hostCounts is a script that prints the number of kernel objects in all of a host's namespaces,
// and the size of the daemon's files in KiB.
const hostCounts = `
objects='ip -o addr; ip -o link; ip route show table all; ip rule; ip neigh show nud permanent; bridge fdb; nft list ruleset'
{ sh -c "$objects"; ip -all netns exec sh -c "$objects"; find /sys/fs/bpf /run/heddle; } | wc -l
du -sk /var/lib/heddle | cut -f1`

// sample returns a host's current use of each resource.
func sample(ctx context.Context, h *lab.Host) ([]float64, error) {
	// The profile starts with a garbage collection, and then reads the heap size. The metric would
	// include the garbage of the profile itself.
	profile, err := cluster.Fetch(ctx, h, "/debug/pprof/heap?gc=1&debug=1")
	if err != nil {
		return nil, err
	}
	var heap float64
	_, size, _ := strings.Cut(string(profile), "# HeapAlloc = ")
	if _, err := fmt.Sscan(size, &heap); err != nil {
		return nil, fmt.Errorf("failed to read the heap size: %w", err)
	}
	m, err := cluster.Metrics(ctx, h)
	if err != nil {
		return nil, err
	}
	values := []float64{heap / 1024}
	for _, metric := range []struct {
		name string
		unit float64
	}{
		{"process_resident_memory_bytes", 1024},
		{"go_goroutines", 1},
		{"process_open_fds", 1},
	} {
		v, ok := m[metric.name]
		if !ok {
			return nil, fmt.Errorf("metric %s not found", metric.name)
		}
		values = append(values, v/metric.unit)
	}
	out, err := h.Output(ctx, "sh", "-c", hostCounts)
	if err != nil {
		return nil, err
	}
	var objects, disk float64
	_, err = fmt.Sscan(out, &objects, &disk)
	return append(values, objects, disk), err
}
