//go:build linux

package main

import (
	"context"
	"fmt"
	"time"
)

// burst measures how fast 1,000 new endpoints of one node propagate. They are attached while the
// node's gossip is blocked, and the clock starts when it is unblocked. The managers stay reachable
// so that the lease can grow.
func (b *bench) burst(ctx context.Context) error {
	var known []float64
	for round := range max(1, b.n/100) {
		// Each round uses a new network, because detaching is slow and a bridge has only 1,023
		// ports.
		s, err := b.burstRound(ctx, fmt.Sprintf("burst-%d", round),
			fmt.Sprintf("10.200.%d.0/20", 16*round))
		if err != nil {
			return err
		}
		known = append(known, s...)
	}
	b.add(result{
		Name: "1,000 new endpoints on one node → programmed on each of 10 others", Unit: "ms",
		Targets: []target{atMost(statMax, 1000)},
		Note:    "attached while the node's gossip is blocked; from unblocking to the last of 4,000 kernel entries; all 11 nodes share the cores",
	}, known)
	return nil
}

// burstRound returns, for each other node, the milliseconds until it had all the endpoints.
func (b *bench) burstRound(ctx context.Context, network, subnet string) (known []float64, err error) {
	if _, err := b.attachOnAll(ctx, network, subnet); err != nil {
		return nil, err
	}
	watchers, closeAll, err := b.watchAll(ctx, network)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	node := b.c.Host(len(b.c.Hosts()))
	if err := node.Run(ctx, "nft", blockGossipRules); err != nil {
		return nil, err
	}
	clients, closeClients := persistentClients(node, 8)
	defer closeClients()
	macs := make([]string, 1000)
	err = distribute(clients, len(macs), func(a *api, i int) error {
		e, err := a.attach(ctx, fmt.Sprintf("%s-%d", network, i), network)
		macs[i] = e.MAC
		return err
	})
	if err != nil {
		return nil, err
	}
	healed := time.Now()
	if err := node.Run(ctx, "nft", "delete table inet bench"); err != nil {
		return nil, err
	}
	for _, h := range b.otherHosts(node) {
		at, err := watchers[h].wait(ctx, 20*time.Second, macs, nil)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", h.Name(), err)
		}
		known = append(known, ms(at.Sub(healed)))
	}
	return known, nil
}

// blockGossipRules drops all traffic to and from the gossip port.
const blockGossipRules = `table inet bench {
	chain in {
		type filter hook input priority -300
		meta l4proto { tcp, udp } th dport 5378 drop
		meta l4proto { tcp, udp } th sport 5378 drop
	}
	chain out {
		type filter hook output priority -300
		meta l4proto { tcp, udp } th dport 5378 drop
		meta l4proto { tcp, udp } th sport 5378 drop
	}
}`
