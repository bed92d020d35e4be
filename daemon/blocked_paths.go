//go:build linux

package daemon

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

const (
	// probeWait covers two probes of a silent path.
	probeWait = 2500 * time.Millisecond
	// blockedRecheck is the time between questions while a path is silent. The first waits as long as a
	// peer may take to set up a network.
	blockedRecheck = 15 * time.Second
	blockedDelay   = 3 * time.Second
	// maxAskedPeers limits a round. If all of a node's paths are silent, a few show the direction.
	maxAskedPeers = 8
)

// blockedPaths finds the direction in which a silent VXLAN path is blocked. Probes cannot tell, because
// they need both. The peer's daemon can, if it still responds.
type blockedPaths struct {
	changed wake.Signal // a path has fallen silent
	byPeer  atomic.Pointer[map[overlay.NodeID]problem.Problem]
}

// current returns the results for the paths that are still in the same silence.
func (b *blockedPaths) current(paths overlay.DataPaths) (all []problem.Problem) {
	if byPeer := b.byPeer.Load(); byPeer != nil {
		for peer, p := range *byPeer {
			if path := paths.To(peer, false); path.State == overlay.DataPathSilent && path.Since.Equal(p.Since) {
				all = append(all, p)
			}
		}
	}
	return all
}

// followBlockedPaths runs until ctx is canceled. It is idle while no path is silent.
func (m *member) followBlockedPaths(ctx context.Context) error {
	var due <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-m.blockedPaths.changed:
			due = cmp.Or(due, time.After(blockedDelay))
		case <-due:
			due = nil
			if anySilent := m.askSilentPeers(ctx); anySilent {
				due = time.After(blockedRecheck)
			}
		}
	}
}

func (m *member) askSilentPeers(ctx context.Context) (anySilent bool) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	paths, found, asked := m.dataPaths(), map[overlay.NodeID]problem.Problem{}, 0
	for _, peer := range slices.Sorted(maps.Keys(paths)) {
		path := paths.To(peer, false)
		if path.State != overlay.DataPathSilent {
			continue
		}
		anySilent = true
		if status, _ := m.gossip.Load().PeerStatus(peer); status.State == "dead" || asked == maxAskedPeers {
			continue
		}

		asked++
		wg.Go(func() {
			arrives, err := m.peers.Read(peer).ReceivesProbes(ctx)
			if err != nil { // the path is still reported as impaired
				return
			}
			p := m.blocked(m.nodeID(), peer)
			if arrives {
				p = m.blocked(peer, m.nodeID())
			}
			p.Since = path.Since

			mu.Lock()
			defer mu.Unlock()
			found[peer] = p
		})
	}
	wg.Wait()
	m.blockedPaths.byPeer.Store(&found)
	return anySilent
}

func (m *member) blocked(from, to overlay.NodeID) problem.Problem {
	state := m.state()
	record, _ := m.gossip.Load().Record(from)
	sender := problem.Sender{Node: state.NodeName(from), Addr: record.DataPath()}
	return problems.Blocked(sender, state.NodeName(to), fmt.Sprint(state.Params.DataPathPort, "/udp"))
}

// ReceivesProbes reports whether the calling node's VXLAN probes arrive in any network.
func (d *Daemon) ReceivesProbes(ctx context.Context) (bool, error) {
	m, err := d.membership.joined()
	if err != nil {
		return false, err
	}
	caller := rpc.CallerOf(ctx).Node
	ends := m.paths.VXLANProbeEnds(caller)
	defer d.probeWaits.Add(-1)
	if d.probeWaits.Add(1) > maxRemoteTraces || len(ends) == 0 {
		return false, overlay.Errorf(overlay.Unavailable, "this node is busy, or shares no unencrypted network with the caller; try again")
	}

	m.paths.ProbeDataPaths(caller) // a node that receives nothing would not notice otherwise

	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	var arrives atomic.Bool
	var group errgroup.Group
	for _, e := range ends {
		group.Go(func() error {
			arrived, err := d.core.kernel.AwaitEchoRequest(ctx, e.NS, e.Local, e.Peer)
			if arrived {
				arrives.Store(true)
				cancel()
			}
			return err
		})
	}
	err = group.Wait()
	return arrives.Load(), err
}
