//go:build linux

package robustness

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/robustness/underlay"
)

// underlayRun is one execution of an underlay plan.
type underlayRun struct {
	bed       *testbed
	world     *underlay.World
	inbox     *inbox
	workloads map[slot]*workload
	held      map[heldPath]*os.File
	addrsUsed byte
}

// slot is a node's first or newest workload in a network.
type slot struct {
	node    *underlay.Node
	network string
	isFirst bool
}

type workload struct {
	*station
	ip netip.Addr
}

// underlayResult is the outcome of an underlay plan.
type underlayResult struct {
	failure    error
	transcript string
	logs       map[string]string // by node; they end with its status
}

// executeUnderlay runs a plan in a new lab. An error means that the lab failed, not the product.
func executeUnderlay(ctx context.Context, plan underlay.Plan, o options) (_ underlayResult, err error) {
	dir, err := cluster.Bin()
	if err != nil {
		return underlayResult{}, err
	}
	b := &testbed{ctx: ctx}
	if b.lab, err = lab.New(ctx, "underlay", lab.Config{Hosts: len(plan.Layout.Nodes) + len(plan.Layout.Sites), Bin: dir}); err != nil {
		return underlayResult{}, err
	}
	b.lab.CPUMeter().Report(o.test)
	defer func() { err = errors.Join(err, b.close()) }()

	var leak error
	tap, err := openWiretap(b.lab, nil, func(from, to netip.Addr) {
		leak = fmt.Errorf("the payload of an encrypted network is readable in a packet from %s to %s", from, to)
	})
	if err != nil {
		return underlayResult{}, err
	}

	r := &underlayRun{
		bed: b, world: underlay.NewWorld(plan.Layout),
		inbox: &inbox{open: map[int][]delivery{}}, workloads: map[slot]*workload{}, held: map[heldPath]*os.File{},
	}
	transcript := r.follow(plan.Steps, o.progress)
	tap.close()
	for _, conn := range r.held {
		conn.Close()
	}
	for _, w := range r.workloads {
		w.close()
	}
	if b.err == nil && tap.payloads.Load() == 0 && hasPlainTrafficBetweenSites(plan.Layout) {
		b.err = errors.New("the capture on the switch saw none of the unencrypted messages")
	}
	return underlayResult{errors.Join(b.err, leak), transcript, r.logs()}, ctx.Err()
}

func hasPlainTrafficBetweenSites(l *underlay.Layout) bool {
	w := underlay.NewWorld(l)
	for _, p := range w.Pairs() {
		if w.WorksUnencrypted(p[0], p[1]) && !underlay.Neighbours(p[0], p[1]) {
			return true
		}
	}
	return false
}

// follow forms the cluster and performs the steps until one fails. It returns the transcript.
func (r *underlayRun) follow(steps []underlay.Step, progress func(string, ...any)) (transcript string) {
	stage := func(number int, title string, act func()) {
		if r.bed.err != nil {
			return
		}
		began := time.Now()
		r.bed.commands = nil
		act()
		r.renewWorkloads(number)
		r.settle()
		r.useConnections()

		progress("%s step %d (%.1fs): %s", began.Format(time.TimeOnly), number, time.Since(began).Seconds(), title)
		transcript += title + "\n"
		for _, line := range r.bed.commands {
			transcript += "    # " + line + "\n"
		}
	}

	stage(0, "form the cluster", func() {
		r.buildUnderlay()
		r.formCluster()
	})
	for i, s := range steps {
		stage(i+1, s.String(), func() {
			r.world.Apply(s)
			r.perform(s)
		})
	}
	return transcript
}

// renewWorkloads gives each running node a new workload in each network that it can use. Those of
// step 0 stay, and later ones replace each other.
func (r *underlayRun) renewWorkloads(step int) {
	b := r.bed
	names := map[slot]string{}
	var scripts []check
	for _, n := range r.world.Running() {
		networks := []string{encryptedNetwork}
		if !r.world.NATed(n) {
			networks = append(networks, plainNetwork)
		}

		for _, network := range networks {
			s := slot{n, network, step == 0}
			names[s] = fmt.Sprintf("%s-%s-%d", n.Name, network, step)
			script := fmt.Sprintf("heddle attach %s --network %s", names[s], network)
			if s.isFirst {
				script += " --service " + underlayService
			}
			if step%2 == 1 {
				script += " " + strings.Join(bulkyLabels, " ")
			}
			if old := r.workloads[s]; old != nil {
				old.close()
				delete(r.workloads, s)
				script += " && heddle detach " + old.name
			}
			b.note(n.Name, "%s", script)
			scripts = append(scripts, func(ctx context.Context) error { return b.host(n.Name).Run(ctx, "sh", "-c", script) })
		}
	}

	// Each attach waits for the peers that have just become silent.
	b.do(func() error {
		ctx, cancel := context.WithTimeout(b.ctx, commandTimeout)
		defer cancel()
		return concurrently(ctx, scripts)
	})
	for s, name := range names {
		b.do(func() error { return r.openWorkload(s, name) })
	}
}

func (r *underlayRun) openWorkload(s slot, name string) error {
	station, err := openStation(name, r.bed.host(s.node.Name).Path("/run/netns/"+name), r.inbox)
	if err != nil {
		return err
	}
	ip, err := station.addr(s.network)
	r.workloads[s] = &workload{station, ip}
	return err
}

func (r *underlayRun) logs() map[string]string {
	logs := map[string]string{}
	for _, n := range r.world.Nodes {
		status, problem, _ := r.bed.attempt(n.Name, "heddle", "status") // a stopped daemon has none
		logs[n.Name] = r.bed.host(n.Name).DaemonLog() + status + "\n" + problem
	}
	return logs
}
