//go:build linux

// Command bench runs the benchmarks of docs/dev/benchmarks.md and compares the results with their targets.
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
	"slices"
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
	pattern := flag.String("run", "", "run only the steps whose name matches this regexp")
	list := flag.Bool("list", false, "list the steps and exit")
	jsonFile := flag.String("json", "",
		"save the results to this file, keeping those of other steps from the same version and machine")
	page := flag.String("write", "", "run only the published steps, and write the results into this Markdown page and ../sizing.md beside it")
	flag.StringVar(&unusedFeatures, "without", unusedFeatures,
		"comma-separated kernel features that the daemons must not use: udp-decap, peer-counters, tcx, shortcuts; empty uses all")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, unix.SIGTERM)
	err := measure(ctx, *n, *pattern, *list, *jsonFile, *page)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func measure(ctx context.Context, n int, pattern string, list bool, jsonFile, page string) error {
	wanted, err := regexp.Compile(pattern)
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
	start := time.Now()
	failed := b.run(ctx, func(step string) bool {
		return wanted.MatchString(step) && (page == "" || isPublished(step))
	})
	fmt.Fprintf(os.Stderr, "%-14s %s\n", "total", time.Since(start).Round(time.Second))
	r.Results = b.results // of the steps that succeeded
	if jsonFile != "" {
		if r, err = r.save(jsonFile); err != nil {
			return errors.Join(failed, err)
		}
	}
	fmt.Println(r.table())
	if page == "" {
		return failed
	}
	return errors.Join(failed, r.write(page))
}

// bench holds the state of a run. The steps of a stage share one cluster, so each must leave it
// usable for the following ones.
type bench struct {
	c       *cluster.Cluster // nil in a stage without hosts
	n       int
	step    string // the current step
	results []result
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

// stages returns all benchmarks. The emulated ones are last, because they are slow and no other
// result is compared with them, so a run can be interrupted there.
func stages() []stage { return slices.Concat(controlStages(), trafficStages(), emulatedStages()) }

// controlStages returns the control plane benchmarks.
func controlStages() []stage {
	return []stage{
		{cluster.Config{Managers: 3, Workers: 3}, []step{
			{"disk", (*bench).diskSync},
			{"rss-idle", (*bench).idleMemory},
			{"rss-50", (*bench).memoryWithEndpoints},
			{"attach-first", (*bench).attachFirst},
			{"attach-warm", (*bench).attachWarm},
			{"cni", (*bench).cni},
			{"convergence", (*bench).convergence},
			{"leader", (*bench).leaderFailover},
			{"restart", (*bench).restart},
			{"repair", (*bench).repair},
			{"cut", (*bench).partitionHeal},
		}},
		{cluster.Config{Managers: 3, Workers: 2, Spare: 1}, []step{
			{"join", (*bench).join},
			{"install", (*bench).install},
		}},
		{cluster.Config{Managers: 3, Workers: 7}, []step{{"idle", (*bench).idleClusters}}},
		{cluster.Config{Managers: 1, Workers: 2}, []step{
			{"change-cost", (*bench).changeCost},
			{"idle-dense", (*bench).idleDense},
		}},
		{cluster.Config{Managers: 1, Workers: len(lastingFailures)}, []step{{"idle-failing", (*bench).idleFailing}}},
		{cluster.Config{Managers: 1, Workers: 1}, []step{{"busy-host", (*bench).busyHost}}},
		{cluster.Config{Managers: 3, Workers: 8}, []step{
			{"burst", (*bench).burst},
		}},
		{cluster.Config{Managers: 1}, []step{
			{"networks", (*bench).withManyNetworks},
		}},
		{cluster.Config{Managers: 1, Workers: 1}, []step{
			{"names", (*bench).dnsLoad},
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
		{cluster.Config{Managers: 1, Workers: 1, Spare: 2}, []step{
			{"ufw", (*bench).ufw},
		}},
		{cluster.Config{Managers: 1, Workers: 1}, []step{
			{"vip", (*bench).vip},
			{"changes", (*bench).backendChanges},
			{"replace", (*bench).backendReplacement},
		}},
		{cluster.Config{Managers: 1, Workers: 1, Spare: 2}, []step{
			{"encrypted", (*bench).encrypted},
		}},
		{cluster.Config{Managers: 1, Workers: 1}, []step{
			{"containers", (*bench).containers},
			{"bridges", (*bench).bridges},
		}},
		{cluster.Config{Managers: 1, Workers: 1, Spare: 1}, []step{{"engine", (*bench).engineCost}}},
		{cluster.Config{Managers: 1, Workers: 1, Spare: 1}, []step{{"lookups", (*bench).lookups}}},
		{cluster.Config{Managers: 1, Workers: 1}, []step{{"release-traffic", (*bench).healthyTraffic}}},
		{cluster.Config{Managers: 1, Workers: 2}, []step{{"idle-aliases", (*bench).idleAliases}}},
		{cluster.Config{Managers: 1, Workers: 1, Spare: 4}, []step{{"published", (*bench).publishedSpeed}}},
		{cluster.Config{Managers: 1, Workers: 1, Spare: 1}, []step{{"policy", (*bench).policyTraffic}}},
		{cluster.Config{Managers: 1, Workers: 19}, []step{{"policy-change", (*bench).policyChange}}},
		{cluster.Config{Managers: 1, Workers: 19, Spare: 1}, []step{{"ports", (*bench).ingressPortCost}}},
		{cluster.Config{Managers: 3, Workers: 1, Spare: 1}, []step{{"address", (*bench).floatingFailover}}},
		{cluster.Config{Managers: 3, Workers: 1, Spare: 1}, []step{{"egress", (*bench).egressFailover}}},
		{cluster.Config{Managers: 1, Workers: 1}, []step{{"rollout", (*bench).rolloutDowntime}}},
		{cluster.Config{Managers: 1, Workers: 1}, []step{{"bandwidth", (*bench).bandwidth}}},
		{cluster.Config{Managers: 1, Workers: 2}, []step{{"move", (*bench).vmMigration}}},
		{cluster.Config{}, []step{
			{"fallbacks", (*bench).fallbacks},
			{"failover", (*bench).failover},
			{"failover-pairs", (*bench).pairFailover},
			{"swarm", (*bench).swarm},
			{"nebula", (*bench).nebula},
			{"nat-paths", (*bench).natTraversal},
			{"nat-traffic", (*bench).natTraffic},
			{"nat-soak", (*bench).natSoak},
		}},
	}
}

// emulatedStages returns the benchmarks that run in QEMU.
func emulatedStages() []stage {
	return []stage{
		{cluster.Config{Managers: 1, Workers: 2}, []step{{"guest", (*bench).guestTraffic}}},
		{cluster.Config{}, []step{
			{"wireguard", (*bench).wireguard},
			{"swarm-ingress", (*bench).swarmIngress},
		}},
	}
}

// run runs the wanted steps, and returns the errors of those that failed.
func (b *bench) run(ctx context.Context, wanted func(step string) bool) (failed error) {
	for _, s := range stages() {
		steps := slices.DeleteFunc(s.steps, func(s step) bool { return !wanted(s.name) })
		failed = errors.Join(failed, b.runStage(ctx, s.hosts, steps))
	}
	return failed
}

// runStage runs steps on one cluster. A step that fails may leave it unusable, so the remaining
// steps get a new one.
func (b *bench) runStage(ctx context.Context, hosts cluster.Config, steps []step) (failed error) {
	for len(steps) > 0 && ctx.Err() == nil {
		done, err := b.runUntilFailure(ctx, hosts, steps)
		steps, failed = steps[done:], errors.Join(failed, err)
	}
	return failed
}

// stepTimeout keeps a step that hangs from blocking the others.
const stepTimeout = 20 * time.Minute

// runUntilFailure runs steps on a new cluster until one fails, and returns how many it has dealt
// with.
func (b *bench) runUntilFailure(ctx context.Context, hosts cluster.Config, steps []step) (done int, err error) {
	if hosts.Managers > 0 {
		if b.c, err = newCluster(ctx, "bench", hosts); err != nil {
			return len(steps), fmt.Errorf("failed to create the cluster for step %s: %w", steps[0].name, err)
		}
		defer func() {
			err = errors.Join(err, b.c.Close())
			b.c = nil
		}()
	}
	for i, s := range steps {
		b.step = s.name
		start, before := time.Now(), len(b.results)
		limited, cancel := context.WithTimeout(ctx, stepTimeout)
		err := s.run(b, limited)
		cancel()
		took := time.Since(start).Round(time.Second / 10)
		if err != nil {
			b.results = b.results[:before] // incomplete samples would look better than they are
			if ctx.Err() == nil {
				b.dumpLogs()
			}
			fmt.Fprintf(os.Stderr, "%-14s %s FAILED: %v\n", s.name, took, err)
			return i + 1, fmt.Errorf("step %s failed: %w", s.name, err)
		}
		fmt.Fprintf(os.Stderr, "%-14s %s\n", s.name, took)
	}
	return len(steps), nil
}

// dumpLogs prints the end of each daemon's log before the lab removes it.
func (b *bench) dumpLogs() {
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
func (b *bench) add(f result, samples []float64) {
	f.Step = b.step
	f.summarize(samples)
	b.results = append(b.results, f)
}

// timed returns the duration of step in milliseconds.
func timed(step func() error) (float64, error) {
	start := time.Now()
	err := step()
	return ms(time.Since(start)), err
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
