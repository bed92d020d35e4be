//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// natRows are the rows of natTraversal, in the order of the values that traverseNAT returns.
var natRows = []result{
	{Name: "first reply", Unit: "ms", Targets: []target{atMost(statMax, 300)}, Note: "from the first request, which is sent once attach has returned or the lighthouses are reached"},
	{Name: "first direct reply", Unit: "ms", Targets: []target{atMost(statMax, 3000)}},
	{Name: "loss until the path is direct", Unit: "packets", Targets: []target{atMost(statMax, 0)}},
	{Name: "silence after a public address changes", Unit: "ms", Targets: []target{atMost(statMax, 3000)}},
	{Name: "silence after the direct path fails", Unit: "ms", Targets: []target{atMost(statMax, 3000)}},
	{Name: "loss while the direct path returns", Unit: "packets", Targets: []target{atMost(statMax, 0)}},
	{Name: "silence after one of two relays fails", Unit: "ms", Targets: []target{atMost(statMax, 3000)}, Note: "each relay in turn is disconnected; the longer silence"},
}

// natSystems returns heddle and, if it is installed, Nebula.
func natSystems() []natSystem {
	all := []natSystem{{"heddle", heddleBehindNAT}}
	if _, err := exec.LookPath("nebula"); err != nil {
		fmt.Fprintf(os.Stderr, "skipping the Nebula benchmarks: %v; apt-get install nebula\n", err)
		return all
	}
	return append(all, natSystem{"Nebula", nebulaBehindNAT})
}

// natTraversal measures how quickly two hosts behind home routers connect and recover, with 40 ms
// between any two sites and a request every 10 ms. heddle's first reply is timed from when the attach
// returns, by which time its path may already be direct.
func (b *bench) natTraversal(ctx context.Context) error {
	var firstReply []float64 // the median of each system
	for i, system := range natSystems() {
		samples, runs := make([][]float64, len(natRows)), max(1, b.n/20)
		if i > 0 {
			runs = 1 // Nebula takes minutes
		}
		for run := range runs {
			values, err := traverseNAT(ctx, system, probePeriod*time.Duration(run)/time.Duration(runs))
			if err != nil {
				return fmt.Errorf("%s: %w", system.name, err)
			}
			for row, v := range values {
				samples[row] = append(samples[row], v)
			}
		}
		for j, row := range natRows {
			if row.Name = system.name + " behind NAT: " + row.Name; i > 0 {
				row.Targets, row.Note = nil, fmt.Sprintf("each wait ends after %v", echoLimit)
			}
			b.add(row, samples[j])
		}
		firstReply = append(firstReply, medianOf(samples[0]))
	}
	if len(firstReply) == 2 {
		b.add(result{
			Name: "heddle behind NAT: first reply, relative to Nebula", Unit: "ratio",
			Targets: []target{atMost(median, 1)},
		}, []float64{firstReply[0] / firstReply[1]})
	}
	return nil
}

// probePeriod is the interval of the probes on a direct path. A silence depends on when in that period
// the fault occurs, so the runs spread their faults over it.
const probePeriod = 500 * time.Millisecond

// traverseNAT returns the values of natRows. It delays each fault by phase.
func traverseNAT(ctx context.Context, system natSystem, phase time.Duration) (values []float64, err error) {
	s, err := system.start(ctx, natRoundTrip)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	run := func(untilDirect bool, event func() error) (e echoes) {
		if err == nil && event != nil {
			err = sleepUntil(ctx, time.After(phase))
		}
		if err == nil {
			e, err = s.path.echo(ctx, untilDirect, event)
		}
		return e
	}
	start := run(true, nil)
	moved := run(true, func() error {
		at := s.Host(routerB).Addr().As4()
		at[3] += 100
		return s.wan.SetAddr(s.Host(routerB), netip.AddrFrom4(at))
	})
	cut := run(false, func() error { return s.cutDirect(ctx) })
	restored := run(true, func() error { return s.restoreDirect(ctx) })
	run(false, func() error { return s.cutDirect(ctx) })
	var relayDown time.Duration
	for _, i := range []int{relay1, relay2} {
		relayDown = max(relayDown, run(false, func() error { return s.Cut(s.Host(i)) }).silence)
		if err = errors.Join(err, s.Join(s.Host(i))); err == nil && i == relay1 {
			err = sleepUntil(ctx, time.After(10*time.Second)) // for the hosts to reconnect to it
		}
	}
	return []float64{
		ms(start.first), ms(start.direct), float64(start.lost), ms(moved.silence), ms(cut.silence),
		float64(restored.lost), ms(relayDown),
	}, err
}

// natTraffic measures TCP throughput between two hosts behind home routers, without delay.
func (b *bench) natTraffic(ctx context.Context) (err error) {
	var all []*natSites
	for i, system := range natSystems() {
		s, failed := system.start(ctx, 0)
		if failed != nil {
			return failed
		}
		defer func() { err = errors.Join(err, s.close()) }()
		if all = append(all, s); i > 0 {
			continue
		}
		if err := s.awaitPath(ctx, "direct"); err != nil {
			return err
		}
		if err := b.comparePaths(ctx, s.path, s.public, "behind NAT, direct: ", map[string]float64{tcp: 0.95}); err != nil {
			return err
		}
	}
	if len(all) == 1 {
		return nil
	}
	for _, s := range all {
		if err := s.cutDirect(ctx); err != nil {
			return err
		}
		if _, err := s.path.echo(ctx, false, nil); err != nil {
			return err
		}
	}
	if err := all[0].awaitPath(ctx, "relayed"); err != nil {
		return err
	}
	return b.comparePaths(ctx, all[0].path, all[1].path, "behind NAT, relayed: ", map[string]float64{tcp: 1})
}

// awaitPath waits until heddle reports a kind of path between the two homes, on both.
func (s *natSites) awaitPath(ctx context.Context, kind string) error {
	return cluster.Eventually(ctx, echoLimit, func(ctx context.Context) error {
		for from, to := range map[int]int{homeA: homeB, homeB: homeA} {
			var status peerStatuses
			if err := cluster.Daemon(s.Host(from)).Get(ctx, "/v1/status", &status); err != nil {
				return err
			}
			for _, p := range status.Peers {
				if p.Name == s.Host(to).Name() && p.Path.Kind != kind {
					return fmt.Errorf("the path to %s is %+v, want %s", p.Name, p.Path, kind)
				}
			}
		}
		return nil
	})
}

// peerStatuses is a part of the response to /v1/status.
type peerStatuses struct {
	Peers []struct {
		Name, State string
		Suspended   time.Time
		Path        struct{ Kind, Reason string }
	}
}
