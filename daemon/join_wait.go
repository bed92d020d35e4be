//go:build linux

package daemon

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// awaitPeers waits for contact with another node. It returns warnings about problems that may keep
// this node from working.
func (ms *membership) awaitPeers(ctx context.Context, m *member, timeout time.Duration) (warnings []string) {
	httpjson.Waiting(ctx, "another node to respond")
	if m.isNATed() && !m.awaitRelays(ctx, timeout) {
		warnings = append(warnings, fmt.Sprintf(
			"this node → relays, %d/tcp: no response yet; run `heddle doctor` to find the cause",
			ms.core.cfg.ControlPort))
	}
	if !m.awaitReady(ctx, timeout) {
		warnings = append(warnings, fmt.Sprintf(
			"this node → other nodes, %d/tcp and %d/udp: no response yet; open these ports on the other nodes and check `heddle status`",
			ms.core.cfg.GossipPort, ms.core.cfg.GossipPort))
	}

	warnings = append(warnings, m.gossip.Load().Conflicts()...)
	for _, p := range ms.core.localNets.NameConflicts(m.networkNames()) {
		warnings = append(warnings, p.String())
	}
	return warnings
}

// readyTimeout is how long a join waits for contact with another node. The join succeeds even
// without it; `heddle status` shows which nodes are reachable.
const readyTimeout = 5 * time.Second

// readyTrips is the number of round trips to the manager that are added to readyTimeout.
const readyTrips = 20

// joinPollInterval is how often a join checks the conditions that it waits for.
const joinPollInterval = 5 * time.Millisecond

// awaitReady waits until this node has contacted a manager and, if it is a manager itself, has
// become a voter. It reports whether that happened. A manager is preferred because it knows every
// node's address. After the timeout any peer is accepted, although it may only just have joined.
func (m *member) awaitReady(ctx context.Context, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tick := time.NewTicker(joinPollInterval)
	defer tick.Stop()

	isWorkerOrVoter := func() bool { return m.role.running() == nil || m.role.running().IsVoter() }
	var metPeer, metManager bool
	for {
		for _, peer := range m.gossip.Load().Peers() {
			isManager := m.state().Nodes[peer.Node].Role == overlay.Manager
			isNeeded := !metManager && (isManager || !metPeer)
			if peer.State != "alive" || !isNeeded {
				continue
			}
			if err := m.gossip.Load().Introduce(ctx, peer.Node); err != nil {
				continue
			}

			metPeer = true
			if isManager {
				metManager = true
				m.announceToManagers(ctx)
			}
		}
		if metManager && isWorkerOrVoter() {
			return true
		}

		select {
		case <-ctx.Done():
			return metPeer && isWorkerOrVoter()
		case <-tick.C:
		}
	}
}

// announceTimeout is how long a join waits for the slowest manager.
const announceTimeout = 250 * time.Millisecond

// announceToManagers joins the gossip membership through every manager, so that each lists this
// node as ready at once. The others would otherwise wait for a gossip round, or for their next
// attempt to reconnect if the round missed them.
func (m *member) announceToManagers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()

	g, managers := m.gossip.Load(), m.state().Managers()
	done := make(chan error, len(managers))
	for _, n := range managers {
		go func() { done <- g.Join(ctx, []netip.AddrPort{n.Gossip}) }() // memberlist has its own timeout
	}

	for range managers {
		select {
		case <-done: // gossip repairs failures
		case <-ctx.Done():
			return
		}
	}
}

// relayGrace is how long a join waits for the other relays once one is connected.
const relayGrace = 500 * time.Millisecond

// awaitRelays waits until this node is connected to its relays, so that other nodes can reach it
// when its join returns. It reports whether any relay is connected.
func (m *member) awaitRelays(ctx context.Context, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tick := time.NewTicker(joinPollInterval)
	defer tick.Stop()

	var firstConnected time.Time
	for {
		relays := m.paths.Relay.Relays()
		connected := 0
		for _, r := range relays {
			if r.Err == nil {
				connected++
			}
		}

		if connected > 0 && firstConnected.IsZero() {
			firstConnected = time.Now()
		}
		if connected > 0 && (connected == len(relays) || time.Since(firstConnected) > relayGrace) {
			return true
		}

		select {
		case <-ctx.Done():
			return connected > 0
		case <-tick.C:
		}
	}
}
