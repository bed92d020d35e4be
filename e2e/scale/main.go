//go:build linux

// Command scale runs the scale tests of docs/dev/benchmarks.md. It measures real daemons among
// simulated peers, checks that a cluster of real daemons converges after disruptions, and loads real
// managers with simulated workers. It also runs the soak test.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
)

// The tables of the results.
const (
	peersTable    = "peers"
	daemonsTable  = "daemons"
	managersTable = "managers"
)

type options struct {
	sizes       [2]size // small and large
	heddle      string
	page        string
	profiles    string
	nodes       int
	workers     int
	soak        time.Duration
	steps       *regexp.Regexp
	limit       time.Duration
	logs        string
	hold        bool
	managerNice int
}

func main() {
	lab.Main()
	o := options{steps: regexp.MustCompile(""), sizes: [2]size{{24, 300}, {1000, 30000}}}
	flag.Var(&o.sizes[0], "small", "the small cluster with simulated peers, as `NODESxENDPOINTS`; 0 skips it")
	flag.Var(&o.sizes[1], "large", "the large cluster with simulated peers, as `NODESxENDPOINTS`; 0 skips it")
	flag.Func("heddle", "the daemons' `binary` (default: bin/heddle)", func(path string) (err error) {
		o.heddle, err = filepath.Abs(path)
		return err
	})
	flag.StringVar(&o.profiles, "profile", "", "save the worker's CPU and heap profiles of each step with simulated peers in this `directory`")
	flag.IntVar(&o.nodes, "nodes", 50, "number of real daemons, including three managers; 0 skips their steps")
	flag.IntVar(&o.workers, "workers", 1000-fleet.Managers, "number of simulated workers in the step managers; 0 skips it")
	flag.DurationVar(&o.soak, "soak", 0, "instead of the steps, run a soak test of this duration on six nodes")
	flag.Func("run", "run only the steps that match this `regexp`: change, burst, idle, memory, attach, resume, policy, probes, ingress; churn, rolling-restart, restart-all, partition, rotate-keys; managers",
		func(s string) (err error) {
			o.steps, err = regexp.Compile(s)
			return err
		})
	flag.StringVar(&o.page, "write", "", "write the results into this Markdown `page`, between its markers")
	flag.DurationVar(&o.limit, "timeout", 10*time.Minute, "time limit of each step")
	flag.StringVar(&o.logs, "logs", "", "copy the daemons' logs to this `directory` at the end")
	flag.BoolVar(&o.hold, "hold", false, "keep the cluster running at the end, until interrupted")
	flag.IntVar(&o.managerNice, "manager-nice", -15,
		"nice value of the managers; a negative one keeps the workers from taking their CPU time, as separate machines would")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, unix.SIGTERM, unix.SIGHUP, unix.SIGPIPE)
	err := o.run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "scale:", err)
		os.Exit(1)
	}
}

func (o options) run(ctx context.Context) error {
	if o.heddle == "" {
		bin, err := cluster.Bin()
		if err != nil {
			return err
		}
		o.heddle = filepath.Join(bin, "heddle")
	}
	if o.soak > 0 {
		return o.withFleet(ctx, "soak", fleet.MinNodes, o.soakTest)
	}
	if o.nodes != 0 && o.nodes < fleet.MinNodes {
		return fmt.Errorf("invalid -nodes %d: use 0, or at least %d", o.nodes, fleet.MinNodes)
	}

	if o.page != "" && !slices.Contains([]string{"", "."}, o.steps.String()) {
		return errors.New("-write needs all steps of a table; skip whole tables with -small, -large, -nodes and -workers instead of -run")
	}

	err := o.amongPeers(ctx)
	if o.nodes > 0 && len(o.disruptions()) > 0 && ctx.Err() == nil {
		err = errors.Join(err, o.measureFleet(ctx, daemonsTable, o.nodes, o.daemons))
	}
	if o.workers > 0 && o.steps.MatchString("managers") && ctx.Err() == nil {
		err = errors.Join(err, o.measureFleet(ctx, managersTable, fleet.Managers+1, o.managers))
	}
	return err
}

// measureFleet has measure fill a table on new hosts, and publishes it.
func (o options) measureFleet(
	ctx context.Context, name string, hosts int, measure func(context.Context, *fleet.Fleet, *table) error,
) error {
	results := &table{name: name}
	if err := o.withFleet(ctx, name, hosts, func(ctx context.Context, f *fleet.Fleet) error {
		return measure(ctx, f, results)
	}); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return o.publish(ctx, results)
}

// withFleet calls fn with new hosts, and removes them afterwards. name is the directory for their logs.
func (o options) withFleet(
	ctx context.Context, name string, hosts int, fn func(context.Context, *fleet.Fleet) error,
) (err error) {
	f, err := fleet.New(ctx, "scale", hosts)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, o.finish(ctx, f.Lab, name), f.Close()) }()

	for _, h := range f.Hosts() {
		h.Install(o.heddle)
	}
	if o.managerNice != 0 {
		if err := f.ReniceManagers(o.managerNice); err != nil {
			return err
		}
	}
	if err := linkSockets(f.Lab); err != nil {
		return err
	}
	return fn(ctx, f)
}

// linkSockets makes the daemons' sockets easy to find.
func linkSockets(l *lab.Lab) error {
	for _, h := range l.Hosts() {
		link := filepath.Join(l.Dir(), h.Name(), "heddle.sock")
		if err := os.Symlink(h.Path("/run/heddle/heddle.sock"), link); err != nil {
			return err
		}
	}
	fmt.Printf("%d hosts; each has its daemon.log and heddle.sock in %s/HOST\n", len(l.Hosts()), l.Dir())
	return nil
}

// finish does what the flags -hold and -logs ask for before a lab is closed.
func (o options) finish(ctx context.Context, l *lab.Lab, name string) error {
	if o.hold && ctx.Err() == nil {
		fmt.Println("the cluster keeps running until you press Ctrl-C")
		<-ctx.Done()
	}
	if o.logs == "" {
		return nil
	}

	dir := filepath.Join(o.logs, name)
	err := os.MkdirAll(dir, 0o755)
	for _, h := range l.Hosts() {
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, h.Name()+".log"), []byte(h.DaemonLog()), 0o644)
		}
	}
	return err
}
