//go:build linux

// Package robustness runs random sequences of everyday operations and faults against real daemons,
// while monitors compare real packets with a model. docs/dev/robustness.md describes it.
package robustness

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// promise is what a violation breaks.
type promise string

const (
	openConnections promise = "open connections survive"
	deadConnections promise = "dead connections end"
	newConnections  promise = "new connections work"
	names           promise = "names resolve"
	routes          promise = "routes follow the ranking"
	isolation       promise = "traffic goes only where and how it may"
	settings        promise = "settings stay in force"
	diagnostics     promise = "diagnostics tell the truth"
	commands        promise = "valid commands succeed"
)

// violation is a broken promise, noticed during the step with that index.
type violation struct {
	promise promise
	step    int
	text    string
}

// result is the outcome of a plan.
type result struct {
	violations []violation
	// transcript is the plan as far as it ran, with each step's commands as comments.
	transcript    string
	logs          map[string]string // by node
	tookShortcuts bool
}

type options struct {
	keepGoing bool // continue after a violation, unless a command has failed
	progress  func(format string, args ...any)
	test      lab.Test // gets the hosts' CPU time
}

var actions = func() map[string]action {
	all := maps.Clone(workloadActions)
	maps.Copy(all, deploymentActions)
	maps.Copy(all, bridgeActions)
	maps.Copy(all, settingActions)
	maps.Copy(all, hostActions)
	maps.Copy(all, failoverActions)
	maps.Copy(all, outageActions)
	maps.Copy(all, sharedHostActions)
	return all
}()

// run is one execution of a plan.
type run struct {
	bed           *testbed
	directory     *directory
	monitor       *monitor
	state         *model.Cluster
	promises      promises
	idle          []*idleConn
	flowPorts     []*portCycle
	abandoned     uint32 // connections so far, which each have their own source port
	tookShortcuts bool

	mu         sync.Mutex // guards the fields below, which the monitors use
	step       int
	violations []violation
}

// execute runs a plan in a new lab. An error means that the lab failed, not the product.
func execute(ctx context.Context, plan model.Plan, o options) (_ result, err error) {
	r := &run{state: model.New(plan.Features), flowPorts: newFlowPorts()}
	if r.bed, err = newTestbed(ctx, r.state, plan); err != nil {
		return result{}, fmt.Errorf("failed to start the cluster: %w", err)
	}
	r.bed.lab.CPUMeter().Report(o.test)
	defer func() { err = errors.Join(err, r.bed.close()) }()

	stopMonitors, err := r.startMonitors()
	if err != nil {
		return result{}, err
	}
	transcript := r.follow(plan, o)
	stopMonitors()

	logs := map[string]string{}
	for _, name := range model.Nodes {
		logs[name] = r.bed.host(name).DaemonLog()
	}
	return result{r.violations, transcript, logs, r.tookShortcuts}, ctx.Err()
}

func (r *run) startMonitors() (stop func(), err error) {
	outside := r.bed.host(outsideHost)
	box := &inbox{open: map[int][]delivery{}}
	partner, err := openStation(model.Outside, outside.Path("/proc/1/ns/net"), box)
	if err != nil {
		return nil, err
	}
	r.directory = &directory{
		bed: r.bed, inbox: box, ports: newSourcePorts(),
		stations: map[string]*station{model.Outside: partner}, addrs: map[member]netip.Addr{},
	}

	r.monitor = &monitor{
		report: r.report, gatewayAddr: map[string]netip.Addr{model.Floating: egressFloating},
		watchers: map[model.Path]*watcher{}, sessions: map[model.Path][]*session{},
	}
	for _, name := range model.Nodes {
		r.monitor.gatewayAddr[name] = r.bed.host(name).Addr()
	}

	tap, err := openWiretap(r.bed.lab, map[netip.Addr]bool{outside.Addr(): true, strangerAddr: true}, func(from, to netip.Addr) {
		r.report(isolation, "the payload of an encrypted network is readable in a packet from %s to %s", from, to)
	})
	if err != nil {
		partner.close()
		return nil, err
	}

	return func() {
		r.monitor.relax(nil)
		r.dropIdle(func(*idleConn) bool { return true })
		tap.close()
		if partner.received.Load() > 0 && tap.payloads.Load() == 0 {
			r.report(isolation, "the capture on the switch saw none of the messages that the outside host received")
		}
		for _, s := range r.directory.stations {
			s.close()
		}
	}, nil
}

func (r *run) report(broken promise, format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.violations = append(r.violations, violation{broken, r.step, fmt.Sprintf(format, args...)})
}

func (r *run) setStep(step int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.step = step
}

func (r *run) hasFailed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.violations) > 0
}

// follow performs the plan's steps until one fails, and returns the transcript.
func (r *run) follow(plan model.Plan, o options) string {
	transcript := plan.Header() + "\n"
	for i, s := range plan.Steps {
		if r.hasFailed() && !o.keepGoing {
			break
		}

		r.setStep(i)
		began := time.Now()
		r.bed.commands, r.bed.warnings = nil, ""
		r.perform(s)
		o.progress("%s step %d (%.1fs): %s", began.Format(time.TimeOnly), i+1, time.Since(began).Seconds(), s)

		transcript += s.String() + "\n"
		for _, line := range r.bed.commands {
			transcript += "    # " + line + "\n"
		}
		if r.bed.err != nil {
			r.report(commands, "%v", r.bed.err)
			break
		}
	}
	return transcript
}

func (r *run) perform(s model.Step) {
	before := r.state
	during, after := before.Apply(s)
	midway := during.Expectations()
	switch s.Event {
	case "restart", "lose-records":
		midway = during.WhileRestarting(s.Host, midway)
	case "fill-conntrack":
		midway = midway.WithoutNewConnections()
	case "reload-firewall":
		midway = during.WithStaleFirewall(s.Host, midway)
	}
	failover := r.prepareFailover(before.Expectations().Meet(midway), after.Expectations())
	defer failover.close()
	flows := r.openFlows(s, before)
	for _, f := range flows {
		defer f.close()
	}
	throughout := before.Expectations().Meet(midway).Meet(after.Expectations())
	r.monitor.relax(throughout)
	r.followIdle(s, before, during, after)
	r.hangUp(model.Closes, model.Vanishes)
	r.directory.forget(during, after)

	actions[s.Event](r.bed, before, s)
	r.hangUp(model.ClosesLate)
	r.checkShutAtOnce(before, after, s)
	if after.Hosts[s.Host].Fault != model.Lossy { // a connection that a lossy backend has accepted stays with it
		r.abandonConnections(failover)
	}
	r.state = after
	r.directory.discover(after)
	if !isAttach(s) {
		r.bed.awaitClusterState(after)
	}
	if after.HasOutrankedBackend() || len(after.Impaired()) > 0 {
		r.bed.awaitBackends(before, s)
	}
	r.acceptWarnings()
	if r.bed.err != nil {
		return
	}

	expected := after.Expectations()
	var changes []change
	for path, goal := range expected {
		c := change{target: r.directory.locate(after, path), goal: goal}
		c.first = model.Expectation{Allowed: goal.Allowed, Source: goal.Source}
		if e, ok := midway[path]; ok && !e.Equal(goal) {
			c.first = e.Meet(goal)
		}
		if r.worksAtOnce(s, path) {
			c.first = goal
		}
		changes = append(changes, c)
	}
	r.monitor.settle(r.bed.ctx, changes)
	r.checkFlows(flows, expected)
	r.checkFailover(failover)
	r.checkIdle()
	r.openIdle()
	r.checkRoutes()
	r.promises = r.promises.update(after, throughout, expected, time.Now())
	r.checkNoFalseOutage()

	if s.Event == "check" {
		r.checkSettled(expected)
		r.tookShortcuts = r.tookShortcuts || r.bed.hasCountedShortcuts()
	}
}

// acceptWarnings releases a workload from its egress IP if the user has been told that it bypasses
// it. Docker chooses default routes itself and shows no warnings, so `egress ls` must tell instead.
func (r *run) acceptWarnings() {
	told := ""
	for line := range strings.Lines(r.bed.warnings) {
		if strings.Contains(line, "egress IP") {
			told += line
		}
	}

	for _, name := range r.state.Running() {
		w := r.state.Workloads[name]
		if len(w.Endpoints) == 1 || w.BypassesEgress || r.state.EgressGateway(name) == "" {
			continue
		}
		if w.Kind.InDocker() && len(r.state.Impaired()) == 0 {
			told += r.bed.manage(r.state, "egress", "ls")
		}
		if regexp.MustCompile(`\b` + name + `\b`).MatchString(told) {
			r.state.WaiveEgress(name)
		}
	}
}

func isAttach(s model.Step) bool { return s.Event == "attach" || s.Event == "attach-netns" }

// worksAtOnce reports whether a new path gets no time to settle. When `heddle attach` returns
// without a warning, the other nodes know the workload, and it has its load balancer.
func (r *run) worksAtOnce(s model.Step, p model.Path) bool {
	isQuietAttach := isAttach(s) && r.bed.warnings == "" && r.state.Upgraded() && len(r.state.Impaired()) == 0
	// A new backend does not listen yet when it is attached.
	return isQuietAttach && (p.Route == model.Direct || p.Route == model.Lookup || p.Route == model.VirtualIP && s.Service == "")
}
