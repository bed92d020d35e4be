//go:build linux

// Command bench runs the benchmarks of docs/figures.md and compares the results with their targets.
// It runs the built binary on hosts in namespaces. Their state is on a real disk, whose fdatasync
// latency is reported too.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/e2e/vm"
)

func main() {
	lab.Main()
	vm.Main()
	probe.Main()
	n := flag.Int("n", 100, "number of samples for cheap benchmarks; expensive ones take fewer")
	pick := flag.String("run", "", "run only the steps whose name matches this regexp")
	list := flag.Bool("list", false, "list the steps and exit")
	jsonFile := flag.String("json", "",
		"save the results to this file, keeping those of other steps from the same version and machine")
	page := flag.String("write", "", "write the results into this Markdown page, between its markers")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, unix.SIGTERM)
	err := measure(ctx, *n, *pick, *list, *jsonFile, *page)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func measure(ctx context.Context, n int, pick string, list bool, jsonFile, page string) error {
	wanted, err := regexp.Compile(pick)
	if err != nil {
		return fmt.Errorf("invalid -run: %w", err)
	}
	if list {
		for _, s := range stages() {
			for _, step := range s.steps {
				fmt.Println(step.name)
			}
		}
		return nil
	}
	r, err := newReport(ctx)
	if err != nil {
		return err
	}
	b := &bench{n: n}
	failed := b.run(ctx, wanted)
	r.Figures = b.figures // keep partial results after a failure
	if jsonFile != "" {
		if r, err = r.save(jsonFile); err != nil {
			return errors.Join(failed, err)
		}
	}
	fmt.Println(r.table())
	if failed == nil && page != "" {
		failed = r.write(page)
	}
	return failed
}

// bench holds the state of a run. The steps of a stage share one cluster, so each must leave it
// usable for the following ones.
type bench struct {
	c       *cluster.Cluster // nil in a stage without hosts
	n       int
	step    string // the current step
	figures []figure
}

// stage is a list of steps that share a cluster.
type stage struct {
	hosts cluster.Config // without managers the stage has no cluster
	steps []step
}

type step struct {
	name string
	run  func(*bench, context.Context) error
}

func stages() []stage { return append(controlStages(), trafficStages()...) }

// controlStages returns the control plane benchmarks.
func controlStages() []stage {
	return []stage{
		{cluster.Config{Managers: 3, Workers: 3}, []step{
			{"disk", (*bench).disk},
			{"rss-idle", (*bench).idle},
			{"rss-50", (*bench).memory},
			{"create", (*bench).create},
			{"creates", (*bench).creates},
			{"attach-first", (*bench).first},
			{"attach-warm", (*bench).warm},
			{"cni", (*bench).cni},
			{"convergence", (*bench).convergence},
			{"leader", (*bench).leader},
			{"restart", (*bench).restart},
			{"repair", (*bench).repair},
			{"cut", (*bench).cut},
		}},
		{cluster.Config{Managers: 3, Workers: 2, Spare: 1}, []step{
			{"join", (*bench).join},
			{"install", (*bench).install},
		}},
		{cluster.Config{Managers: 3, Workers: 8}, []step{
			{"burst", (*bench).burst},
		}},
		{cluster.Config{Managers: 1}, []step{
			{"networks", (*bench).networks},
		}},
		{cluster.Config{Managers: 1, Workers: 1}, []step{
			{"names", (*bench).names},
			{"endpoints", (*bench).endpoints},
		}},
	}
}

// trafficStages returns the data plane benchmarks and the comparisons with other systems.
func trafficStages() []stage {
	return []stage{
		{cluster.Config{Managers: 1, Workers: 1, Spare: 2}, []step{
			{"traffic", (*bench).traffic},
			{"locks", (*bench).sourceGuard},
		}},
		{cluster.Config{Managers: 1, Workers: 1}, []step{
			{"vip", (*bench).vip},
			{"changes", (*bench).changes},
			{"replace", (*bench).replace},
		}},
		{cluster.Config{Managers: 1, Workers: 1, Spare: 2}, []step{
			{"encrypted", (*bench).encrypted},
		}},
		{cluster.Config{Managers: 1, Workers: 1}, []step{
			{"containers", (*bench).containers},
			{"bridges", (*bench).bridges},
		}},
		{cluster.Config{Managers: 1, Workers: 1, Spare: 1}, []step{{"ingress", (*bench).ingress}}},
		{cluster.Config{Managers: 1, Workers: 19, Spare: 1}, []step{{"ports", (*bench).ports}}},
		{cluster.Config{Managers: 3, Workers: 1, Spare: 1}, []step{{"address", (*bench).floating}}},
		{cluster.Config{Managers: 1, Workers: 2}, []step{
			{"move", (*bench).move},
			{"guest", (*bench).guest},
		}},
		{cluster.Config{}, []step{
			{"swarm", (*bench).swarm},
			{"swarm-ingress", (*bench).swarmIngress},
			{"nebula", (*bench).nebula},
			{"wireguard", (*bench).wireguard},
			{"machine", (*bench).machine},
		}},
	}
}

func (b *bench) run(ctx context.Context, wanted *regexp.Regexp) error {
	for _, s := range stages() {
		var steps []step
		for _, step := range s.steps {
			if wanted.MatchString(step.name) {
				steps = append(steps, step)
			}
		}
		if len(steps) == 0 {
			continue
		}
		if err := b.stage(ctx, s.hosts, steps); err != nil {
			return err
		}
	}
	return nil
}

func (b *bench) stage(ctx context.Context, hosts cluster.Config, steps []step) (err error) {
	if hosts.Managers > 0 {
		if b.c, err = cluster.New(ctx, "bench", hosts); err != nil {
			return err
		}
		defer func() {
			err = errors.Join(err, b.c.Close())
			b.c = nil
		}()
	}
	for _, s := range steps {
		b.step = s.name
		begin := time.Now()
		if err := s.run(b, ctx); err != nil {
			b.logs()
			return fmt.Errorf("step %s failed: %w", s.name, err)
		}
		fmt.Fprintf(os.Stderr, "%-14s %s\n", s.name, time.Since(begin).Round(time.Second/10))
	}
	return nil
}

// logs prints the end of each daemon's log before the lab removes it.
func (b *bench) logs() {
	if b.c == nil {
		return
	}
	for _, h := range b.c.Hosts() {
		lines := strings.SplitAfter(h.DaemonLog(), "\n")
		fmt.Fprintf(os.Stderr, "%s: end of the daemon log:\n%s", h.Name(),
			strings.Join(lines[max(0, len(lines)-15):], ""))
	}
}

// add records a row with its samples.
func (b *bench) add(f figure, samples []float64) {
	f.Step = b.step
	f.measure(samples)
	b.figures = append(b.figures, f)
}

// timed returns the duration of step in milliseconds.
func timed(step func() error) (float64, error) {
	begin := time.Now()
	err := step()
	return ms(time.Since(begin)), err
}

func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// repeat calls step for 0 to n-1 and returns the samples.
func repeat(n int, step func(i int) (float64, error)) ([]float64, error) {
	var out []float64
	for i := range n {
		v, err := step(i)
		if err != nil {
			return out, err
		}
		out = append(out, v)
	}
	return out, nil
}
