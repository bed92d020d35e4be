//go:build linux

package robustness

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/robustness/model"
	"github.com/heddle-net/heddle/e2e/robustness/underlay"
)

// underlayPatience is short, because the checks are repeated until all of them pass.
const underlayPatience = time.Second

// check returns how the cluster differs from the model in one respect.
type check func(context.Context) error

// settle waits until all of the model's promises hold at the same time.
func (r *underlayRun) settle() {
	var checks []check
	for _, n := range r.world.Running() {
		checks = append(checks, func(ctx context.Context) error { return r.checkStatus(ctx, n) })
		checks = append(checks, r.serviceChecks(n)...)
	}
	for _, p := range r.world.Pairs() {
		for network, payload := range underlayPayloads {
			if r.works(p, network) {
				checks = append(checks, r.trafficChecks(p, network, payload)...)
			}
		}
	}

	r.bed.do(func() error {
		tick := time.NewTicker(fastInterval)
		defer tick.Stop()
		for end := time.Now().Add(settleTimeout); ; <-tick.C {
			err := concurrently(r.bed.ctx, checks)
			if err == nil || time.Now().After(end) || r.bed.ctx.Err() != nil {
				return err
			}
		}
	})
}

func concurrently(ctx context.Context, checks []check) error {
	errs := make([]error, len(checks))
	var running sync.WaitGroup
	for i, c := range checks {
		running.Go(func() { errs[i] = c(ctx) })
	}
	running.Wait()
	return errors.Join(errs...)
}

// checkStatus compares a node's view of its peers with the model. It also expects the loss of a peer
// to be noticed, so that a step lasts long enough for the failure detector to get others wrong.
func (r *underlayRun) checkStatus(ctx context.Context, n *underlay.Node) error {
	type peerStatus struct {
		Name, State string
		Path        struct{ Kind, Reason string }
	}
	var status struct{ Peers []peerStatus }
	if err := cluster.Daemon(r.bed.host(n.Name)).Get(ctx, "/v1/status", &status); err != nil {
		return fmt.Errorf("failed to get the status of %s: %w", n.Name, err)
	}
	byName := map[string]peerStatus{}
	for _, p := range status.Peers {
		byName[p.Name] = p
	}

	var errs []error
	for _, peer := range r.world.Nodes {
		switch shown := byName[peer.Name]; {
		case peer == n:
		case shown.State != "alive" && r.world.Works(n, peer):
			errs = append(errs, fmt.Errorf("%s shows %s as %q, want alive", n.Name, peer.Name, shown.State))
		case shown.State == "alive" && r.world.Separated(n, peer):
			errs = append(errs, fmt.Errorf("%s shows %s as alive, but has no path to it", n.Name, peer.Name))
		case shown.Path.Kind != "direct" && r.world.Punched(n, peer):
			errs = append(errs, fmt.Errorf("%s shows the path %+v to %s, want a direct one", n.Name, shown.Path, peer.Name))
		}
	}
	return errors.Join(errs...)
}

// trafficChecks returns a check for the first workloads of two nodes, and one for their newest.
func (r *underlayRun) trafficChecks(p underlay.Pair, network, payload string) []check {
	var checks []check
	for _, isFirst := range []bool{true, false} {
		from, to := r.workloads[slot{p[0], network, isFirst}], r.workloads[slot{p[1], network, isFirst}]
		if from == nil || to == nil { // before the first step
			continue
		}
		checks = append(checks, func(ctx context.Context) error { return from.use(ctx, to, payload) })
	}
	return checks
}

// use looks up another workload, and exchanges a message that fills several packets.
func (w *workload) use(ctx context.Context, other *workload, payload string) error {
	const messageSize = 4000
	lookup := target{
		Path: model.Path{Route: model.Lookup}, from: w.station,
		to:       netip.AddrPortFrom(netip.PrefixFrom(w.ip, 24).Masked().Addr().Next(), 53),
		question: other.name + ".", answer: other.ip,
	}
	if _, err := lookup.try(ctx, underlayPatience); err != nil {
		return fmt.Errorf("%s cannot resolve %s: %w", w.name, other.name, err)
	}

	exchange := w.tcpTarget(other.ip, strings.Repeat(payload, messageSize/len(payload)))
	if _, err := exchange.try(ctx, underlayPatience); err != nil {
		return fmt.Errorf("%s cannot reach %s: %w", w.name, other.name, err)
	}
	return nil
}
