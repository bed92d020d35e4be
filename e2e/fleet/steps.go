//go:build linux

package fleet

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Step is a scenario after which the cluster must converge.
type Step struct {
	Name string
	Run  func(*Fleet, context.Context) error
}

// GrowTo returns the step that grows the cluster to n nodes.
func GrowTo(n int) Step {
	return Step{Name: "grow", Run: func(f *Fleet, ctx context.Context) error { return f.Grow(ctx, n) }}
}

// Disruptions returns the steps for a cluster that has reached its size.
func Disruptions() []Step {
	return []Step{
		{"churn", (*Fleet).churn},
		{"rolling-restart", (*Fleet).rollingRestart},
		{"restart-all", (*Fleet).restartAll},
		{"partition", (*Fleet).partition},
		{"rotate-keys", (*Fleet).rotateKeys},
	}
}

// Result describes a step.
type Result struct {
	Took      time.Duration // until the cluster had converged
	CPU       time.Duration // of all daemons
	Elections int           // increase of the Raft term
	FalseDown []string      // reports of a node as down although it was running and reachable
}

// Run runs a step and waits for the cluster to converge. A restart leaves the kernel state in
// place, so Run then changes workloads to check that changes still reach every kernel. The result
// is valid even if there is an error.
func (f *Fleet) Run(ctx context.Context, s Step) (r Result, err error) {
	term, cpu, begin := f.Term(), f.cpu(), time.Now()
	if err = s.Run(f, ctx); err == nil {
		err = f.Converge(ctx)
	}
	r.Took, r.CPU = time.Since(begin), f.cpu()-cpu
	if err == nil {
		err = f.Replace(ctx, f.Host(1), f.members[len(f.members)-1])
	}
	if err == nil {
		err = f.awaitFDB(ctx)
	}
	if term > 0 { // the first election creates the cluster
		r.Elections = max(0, f.Term()-term)
	}
	r.FalseDown = f.falseDownReports()
	return r, err
}

// Term returns the highest Raft term of the managers that respond.
func (f *Fleet) Term() (term int) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	for _, h := range f.Hosts()[:Managers] {
		if m, err := cluster.Metrics(ctx, h); err == nil {
			term = max(term, int(m["heddle_raft_term"]))
		}
	}
	return term
}

// cpu returns the CPU time of all daemons so far.
func (f *Fleet) cpu() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	total := f.stopped
	for _, h := range f.Hosts() {
		used, _ := h.CPU() // 0 without a daemon
		total += used
	}
	return total
}

// churn attaches two workloads and detaches one on each of at most 50 nodes.
func (f *Fleet) churn(ctx context.Context) error {
	hosts := f.members[:min(50, len(f.members))]
	if err := f.Replace(ctx, hosts...); err != nil {
		return err
	}
	return f.Replace(ctx, hosts...)
}

// rollingRestart restarts the managers one at a time, and the workers in batches of a tenth of the
// cluster.
func (f *Fleet) rollingRestart(ctx context.Context) error {
	batches := slices.Collect(slices.Chunk(f.members[:Managers], 1))
	batches = slices.AppendSeq(batches, slices.Chunk(f.members[Managers:], max(3, len(f.members)/10)))
	for _, batch := range batches {
		if err := f.restart(ctx, batch...); err != nil {
			return err
		}
		if err := f.awaitReady(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

func (f *Fleet) restartAll(ctx context.Context) error { return f.restart(ctx, f.members...) }

// partition cuts off a follower and a third of the workers, changes workloads on both sides, and
// heals once each side has reported a node of the other side as down.
func (f *Fleet) partition(ctx context.Context) error {
	leader, err := f.awaitLeader(ctx)
	if err != nil {
		return err
	}
	follower, workers := f.Host(1), f.members[Managers:]
	if follower == leader {
		follower = f.Host(2)
	}
	minority := append([]*lab.Host{follower}, workers[:len(workers)/3]...)
	majority := slices.DeleteFunc(slices.Clone(f.members), func(h *lab.Host) bool {
		return slices.Contains(minority, h)
	})
	from := time.Now()
	if err := f.Partition(minority, majority); err != nil {
		return err
	}
	if err := f.Replace(ctx, workers[0], workers[len(workers)-1]); err != nil {
		return err
	}
	err = pollEach(ctx, []*lab.Host{leader, follower}, func(h *lab.Host) error {
		var s cluster.Status
		if err := cluster.Daemon(h).Get(ctx, "/v1/status", &s); err != nil {
			return err
		}
		for _, p := range s.Peers {
			if p.State == "dead" {
				return nil
			}
		}
		return fmt.Errorf("%s has not detected the partition", h.Name())
	})
	if err == nil {
		err = f.EndPartitions()
	}
	f.recordOutage(minority, majority, from)
	f.recordOutage(majority, minority, from)
	return err
}

// rotateKeys rotates the signing key, the gossip key and the CA, which renews every certificate.
func (f *Fleet) rotateKeys(ctx context.Context) error {
	if _, err := f.Do(ctx, f.Host(1), "key", "rotate"); err != nil {
		return err
	}
	_, err := f.Do(ctx, f.Host(1), "ca", "rotate")
	return err
}
