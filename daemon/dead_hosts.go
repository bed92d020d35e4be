//go:build linux

package daemon

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

const (
	// knockTimeout allows for three lost packets.
	knockTimeout = 8 * time.Second
	knockRecheck = 10 * time.Second
	maxKnocks    = 64 // at a time
)

// deadHosts tells a host that is down from one whose daemon has stopped, and whose workloads keep serving.
// The latter refuses connections to its control port. The data path's probes cannot replace that, because a
// node sends none in a network that it does not use.
type deadHosts struct {
	changed wake.Signal
	doubted atomic.Pointer[map[overlay.NodeID]netip.AddrPort] // the control port of each node to check
	found   atomic.Pointer[[]overlay.NodeID]
}

// deadHostNames returns the nodes whose hosts did not answer, and that no other node reaches either.
func (m *member) deadHostNames() (names []string) {
	found := m.deadHosts.found.Load()
	if found == nil {
		return nil
	}
	down := m.gossip.Load().Down()
	for _, id := range *found {
		if _, isDown := down[id]; isDown {
			names = append(names, m.state().NodeName(id))
		}
	}
	return names
}

// doubtHosts has the unreachable nodes checked on which a service depends.
func (m *member) doubtHosts(all []judge.Service) {
	state, g := m.state(), m.gossip.Load()
	doubted := map[overlay.NodeID]netip.AddrPort{}
	for id := range g.Suspended() {
		node := state.Nodes[id]
		isNeeded := slices.ContainsFunc(all, func(s judge.Service) bool { return s.DependsOn(node.Name) })
		if status, _ := g.PeerStatus(id); isNeeded && !node.NATed() && status.Path.Kind == "" { // only a daemon answers on other paths
			doubted[id] = node.Control
		}
	}

	before := m.deadHosts.doubted.Swap(&doubted)
	if len(doubted) > 0 && (before == nil || len(*before) == 0) {
		m.deadHosts.changed.Send()
	}
}

// follow runs until ctx is canceled. It is idle while no node is in doubt.
func (h *deadHosts) follow(ctx context.Context) error {
	var due <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-h.changed:
		case <-due:
		}

		doubted := *h.doubted.Load()
		h.found.Store(new(silentHosts(ctx, doubted)))
		if due = nil; len(doubted) > 0 {
			due = time.After(knockRecheck)
		}
	}
}

// silentHosts returns the hosts that neither accept nor refuse a connection.
func silentHosts(ctx context.Context, hosts map[overlay.NodeID]netip.AddrPort) (silent []overlay.NodeID) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxKnocks)
	for id, control := range hosts {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			dialer := net.Dialer{Timeout: knockTimeout}
			conn, err := dialer.DialContext(ctx, "tcp", control.String())
			if err == nil {
				conn.Close()
				return
			}

			// Other errors, such as a lack of descriptors, say nothing about that host.
			timeout, _ := errors.AsType[net.Error](err)
			if errors.Is(err, syscall.EHOSTUNREACH) || timeout != nil && timeout.Timeout() {
				mu.Lock()
				defer mu.Unlock()
				silent = append(silent, id)
			}
		})
	}
	wg.Wait()
	return silent
}
