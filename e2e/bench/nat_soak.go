//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// natSoak runs three managers and two NATed workers with a round trip of 250 ms and 2% loss in each
// direction, for ten minutes by default. One worker keeps leaving and joining.
func (b *bench) natSoak(ctx context.Context) (err error) {
	c, err := newHosts(ctx, "soak", cluster.Config{Managers: 3, Spare: 4})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	manager, stays, rejoins, routers := c.Host(1), c.Host(4), c.Host(5), c.Hosts()[5:]
	if err := errors.Join(c.NAT(lab.HomeNAT, routers[0], stays), c.NAT(lab.HomeNAT, routers[1], rejoins)); err != nil {
		return err
	}
	wan, err := c.Route(false)
	if err != nil {
		return err
	}
	defer wan.Close()
	wan.SetRoundTrip(250 * time.Millisecond)
	if err := c.Form(ctx); err != nil {
		return err
	}
	token, err := c.Do(ctx, manager, "token", "create", "worker", "-q")
	if err != nil {
		return err
	}
	for _, h := range c.Hosts()[:5] {
		const loss = "add table ip loss; add chain ip loss in { type filter hook prerouting priority -400; }; add rule ip loss in iifname eth0 numgen random mod 100 < 2 drop"
		if err := h.Run(ctx, "nft", loss); err != nil {
			return err
		}
	}
	firstTerm, err := raftTerm(ctx, manager)
	if err != nil {
		return err
	}
	var joins, failed, down int
	join := func(h *lab.Host) {
		joins++
		if _, err := c.Do(ctx, h, "join", manager.Addr().String(), "--token", strings.TrimSpace(token)); err != nil {
			failed++
			fmt.Fprintln(os.Stderr, err)
		}
	}
	join(stays)
	duration := time.Duration(min(b.n, 100)) * 6 * time.Second
	for end := time.Now().Add(duration); time.Now().Before(end); {
		join(rejoins)
		for range 15 {
			n, err := countDown(ctx, c.Hosts()[:4], rejoins.Name())
			if err := errors.Join(err, sleepUntil(ctx, time.After(time.Second))); err != nil {
				return err
			}
			down += n
		}
		_, _ = c.Do(ctx, rejoins, "leave") // fails if the join did; otherwise the next join shows it
	}
	lastTerm, err := raftTerm(ctx, manager)
	row := func(name, unit, note string, count int) {
		b.add(result{
			Name: fmt.Sprintf("%v at 250 ms and 2%% loss: %s", duration, name), Unit: unit, Note: note,
			Targets: []target{atMost(statMax, 0)},
		}, []float64{float64(count)})
	}
	row("failed joins through NAT", "joins", fmt.Sprintf("of %d", joins), failed)
	row("nodes wrongly reported down", "reports", "each node's status is read every second", down)
	row("Raft elections", "terms", "", lastTerm-firstTerm)
	return err
}

// countDown returns how many peers the hosts report as dead or suspended, other than the named one.
func countDown(ctx context.Context, hosts []*lab.Host, except string) (down int, err error) {
	for _, h := range hosts {
		var status peerStatuses
		if err := cluster.Daemon(h).Get(ctx, "/v1/status", &status); err != nil {
			return 0, err
		}
		for _, p := range status.Peers {
			if p.Name != except && (p.State == "dead" || !p.Suspended.IsZero()) {
				down++
			}
		}
	}
	return down, nil
}

func raftTerm(ctx context.Context, manager *lab.Host) (int, error) {
	metrics, err := cluster.Metrics(ctx, manager)
	term := int(metrics["heddle_raft_term"])
	if err == nil && term == 0 {
		err = fmt.Errorf("%s reports no Raft term", manager.Name())
	}
	return term, err
}
