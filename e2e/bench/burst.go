//go:build linux

package main

import (
	"context"
	"fmt"
	"time"
)

// burst measures the CPU time that other nodes need for 1,000 new endpoints of one node. They are
// attached while the node's gossip is blocked, and the measurement starts when it is unblocked. The
// managers stay reachable so that the lease can grow.
func (b *bench) burst(ctx context.Context) error {
	costs, err := repeat(max(1, b.n/100), func(round int) (float64, error) {
		// Each round uses a new network, because detaching is slow and a bridge has only 1,023
		// ports.
		return b.burstRound(ctx, fmt.Sprintf("burst-%d", round), fmt.Sprintf("10.200.%d.0/20", 16*round))
	})
	b.add(result{
		Name: "daemon CPU time per node for 1,000 new remote endpoints", Unit: "ms",
		Note: "mean of 10 nodes; 1,000 signatures and 4,000 kernel entries each",
	}, costs)
	return err
}

// burstRound returns the mean CPU time of the other nodes, in milliseconds.
func (b *bench) burstRound(ctx context.Context, network, subnet string) (float64, error) {
	if _, err := b.attachOnAll(ctx, network, subnet); err != nil {
		return 0, err
	}
	watchers, closeAll, err := b.watchAll(ctx, network)
	if err != nil {
		return 0, err
	}
	defer closeAll()
	node := b.c.Host(len(b.c.Hosts()))
	if err := node.Run(ctx, "nft", blockGossipRules); err != nil {
		return 0, err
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
		return 0, err
	}

	others := b.otherHosts(node)
	return cpuPerNode(ctx, others, func() error {
		if err := node.Run(ctx, "nft", "delete table inet bench"); err != nil {
			return err
		}
		for _, h := range others {
			if _, err := watchers[h].wait(ctx, 20*time.Second, macs, nil); err != nil {
				return fmt.Errorf("%s: %w", h.Name(), err)
			}
		}
		return nil
	})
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
