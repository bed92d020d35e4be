//go:build linux

// Command scale runs the scale tests of docs/dev/benchmarks.md. It grows a cluster of real daemons,
// disrupts it, and checks every kernel's FDB after each step. It also loads real managers with
// lightweight workers, and runs the soak test.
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
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
)

type options struct {
	nodes       int
	workers     int
	soak        time.Duration
	steps       *regexp.Regexp
	idle, limit time.Duration
	logs        string
	hold        bool
	managerNice int
}

func main() {
	lab.Main()
	o := options{steps: regexp.MustCompile("")}
	flag.IntVar(&o.nodes, "nodes", 80, "number of real daemons, including three managers; 0 skips their steps")
	flag.IntVar(&o.workers, "workers", 1000-fleet.Managers, "number of lightweight workers in the step workers")
	flag.DurationVar(&o.soak, "soak", 0, "instead of the steps, run a soak test of this duration on six nodes")
	flag.Func("run", "run only the steps that match this `regexp`: idle, churn, rolling-restart, restart-all, partition, rotate-keys, workers",
		func(s string) (err error) {
			o.steps, err = regexp.Compile(s)
			return err
		})
	flag.DurationVar(&o.idle, "idle", 20*time.Second, "how long to measure an idle cluster")
	flag.DurationVar(&o.limit, "timeout", 5*time.Minute, "time limit of each step")
	flag.StringVar(&o.logs, "logs", "", "copy the daemons' logs to this `directory` at the end")
	flag.BoolVar(&o.hold, "hold", false, "keep the cluster running at the end, until interrupted")
	flag.IntVar(&o.managerNice, "manager-nice", 0,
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
	if o.soak > 0 {
		return o.withFleet(ctx, fleet.MinNodes, o.soakTest)
	}
	if o.nodes != 0 && o.nodes < fleet.MinNodes {
		return fmt.Errorf("invalid -nodes %d: use 0, or at least %d", o.nodes, fleet.MinNodes)
	}
	var err error
	if o.nodes > 0 {
		err = o.withFleet(ctx, o.nodes, o.daemons)
	}
	if o.workers > 0 && o.steps.MatchString("workers") && ctx.Err() == nil {
		if o.logs != "" {
			o.logs = filepath.Join(o.logs, "workers")
		}
		err = errors.Join(err, o.withFleet(ctx, fleet.Managers+1, o.lightweight))
	}
	return err
}

// withFleet calls fn with new hosts, and removes them afterwards.
func (o options) withFleet(
	ctx context.Context, hosts int, fn func(context.Context, *fleet.Fleet) error,
) (err error) {
	f, err := fleet.New(ctx, "scale", hosts)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, o.saveLogs(f), f.Close()) }()
	if o.managerNice != 0 {
		if err := f.ReniceManagers(o.managerNice); err != nil {
			return err
		}
	}
	for _, h := range f.Hosts() {
		link := filepath.Join(f.Dir(), h.Name(), "heddle.sock")
		if err := os.Symlink(h.Path("/run/heddle/heddle.sock"), link); err != nil {
			return err
		}
	}
	fmt.Printf("%d hosts; each has its daemon.log and heddle.sock in %s/HOST\n", hosts, f.Dir())
	err = fn(ctx, f)
	if o.hold && ctx.Err() == nil {
		fmt.Println("the cluster keeps running until you press Ctrl-C")
		<-ctx.Done()
	}
	return err
}

func (o options) saveLogs(f *fleet.Fleet) error {
	if o.logs == "" {
		return nil
	}
	err := os.MkdirAll(o.logs, 0o755)
	for _, h := range f.Hosts() {
		if err == nil {
			err = os.WriteFile(filepath.Join(o.logs, h.Name()+".log"), []byte(h.DaemonLog()), 0o644)
		}
	}
	return err
}
