//go:build linux

package oracle

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// canaryTime is long enough for each canary to send about ten times.
const canaryTime = 200 * time.Millisecond

// Workloads lists each host's workloads for the isolation check.
type Workloads map[*lab.Host][]probe.CanaryWorkload

// CheckIsolation checks that networks are isolated. Every workload sends marked packets to all
// addresses of all networks, including overlapping ones. It returns a line for each workload that
// received packets from another network.
func CheckIsolation(ctx context.Context, c *cluster.Cluster) (leaks []string, err error) {
	workloads, err := ReadyWorkloads(ctx, c)
	if err != nil {
		return nil, err
	}
	return workloads.CheckIsolation(ctx)
}

// CheckIsolation is like the function CheckIsolation, for workloads that were collected earlier.
func (workloads Workloads) CheckIsolation(ctx context.Context) (leaks []string, err error) {
	if len(workloads) == 0 {
		return nil, nil
	}
	procs := map[*lab.Host]*backgroundProcess{}
	defer func() {
		for _, b := range procs {
			_, _ = b.stop(ctx)
		}
	}()
	for h, list := range workloads {
		spec, err := json.Marshal(list)
		if err != nil {
			return nil, err
		}
		if procs[h], err = startBackground(h, probe.Args("canary", string(spec))...); err != nil {
			return nil, err
		}
	}
	for h, b := range procs {
		if err := b.awaitOutput(ctx, "listening\n"); err != nil {
			return nil, fmt.Errorf("canary on %s did not start: %w", h.Name(), err)
		}
	}
	<-time.After(canaryTime)
	for h, b := range procs {
		output, err := b.stop(ctx)
		delete(procs, h)
		if err != nil {
			return nil, err
		}
		var results []probe.CanaryResult
		if err := json.Unmarshal(
			[]byte(strings.TrimPrefix(output, "listening\n")), &results,
		); err != nil {
			return nil, fmt.Errorf("failed to parse the canary output of %s: %w in %q", h.Name(), err, output)
		}
		for _, s := range results {
			for network, n := range s.Foreign {
				leaks = append(leaks,
					fmt.Sprintf("%s: %d frames of network %s at %s of %s, which is in network %s",
						h.Name(), n, network, s.Dev, s.NS, s.Network))
			}
		}
	}
	return leaks, nil
}

// ReadyWorkloads collects each node's ready workloads. It omits the host's own endpoints, because
// the host may send to any network.
func ReadyWorkloads(ctx context.Context, c *cluster.Cluster) (Workloads, error) {
	workloads := Workloads{}
	var all []netip.Addr
	for _, h := range c.Hosts() {
		if h.Daemon() == nil {
			continue
		}
		var s cluster.Status
		if err := cluster.Daemon(h).Get(ctx, "/v1/status", &s); err != nil {
			return nil, err
		}
		for _, e := range s.Endpoints {
			if e.State != "ready" || e.Namespace == "" || e.VM || e.Device != nil {
				continue
			}
			workloads[h] = append(workloads[h],
				probe.CanaryWorkload{NS: e.Namespace, Dev: e.Interface, Network: e.Network})
			for _, p := range prefixes(e) {
				if !slices.Contains(all, p.Addr()) {
					all = append(all, p.Addr())
				}
			}
		}
	}
	for _, list := range workloads {
		for i := range list {
			list[i].To = all
		}
	}
	return workloads, nil
}

// awaitOutput waits until the process has printed text.
func (w *backgroundProcess) awaitOutput(ctx context.Context, text string) error {
	return cluster.Eventually(ctx, 5*time.Second, func(context.Context) error {
		if !strings.Contains(w.output(), text) {
			return errors.New("its output is: " + w.output())
		}
		return nil
	})
}
