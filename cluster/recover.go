package cluster

import (
	"context"
	"maps"
	"net/netip"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// RecoveryInput is the input for recovering a cluster with a single manager.
type RecoveryInput = state.RecoveryInput

// ErrCurrent means that a manager's disk was not rolled back.
var ErrCurrent = state.ErrCurrent

// CollectState fetches cached cluster state newer than since from all other nodes in local, and from
// the nodes that those know of. Nodes that do not respond in time are omitted.
func CollectState(
	ctx context.Context, client *rpc.NodeClient, local *overlay.ClusterState, since uint64,
) map[overlay.NodeID]overlay.Held {
	c := &stateCollector{client: client, since: since, reports: map[overlay.NodeID]overlay.Held{}}
	asked := map[overlay.NodeID]bool{client.Self(): true}

	for pending := markAsked(asked, local.Nodes); len(pending) > 0; {
		var g errgroup.Group
		g.SetLimit(nodeConcurrency)
		for _, id := range pending {
			g.Go(func() error {
				c.collect(ctx, id)
				return nil
			})
		}
		_ = g.Wait()

		var discovered []overlay.NodeID
		for _, id := range pending {
			discovered = append(discovered, markAsked(asked, c.reports[id].Nodes)...)
		}
		pending = discovered
	}
	return c.reports
}

// markAsked adds nodes to asked, and returns those that were not in it.
func markAsked(asked map[overlay.NodeID]bool, nodes map[overlay.NodeID]overlay.Node) (added []overlay.NodeID) {
	for id := range nodes {
		if !asked[id] {
			asked[id] = true
			added = append(added, id)
		}
	}
	return added
}

// stateCollector gathers the nodes' reports for CollectState.
type stateCollector struct {
	client *rpc.NodeClient
	since  uint64

	mu       sync.Mutex
	reports  map[overlay.NodeID]overlay.Held
	complete uint64 // the highest revision at which a node has returned all its networks
}

// collect fetches the report of one node, if it responds.
func (c *stateCollector) collect(ctx context.Context, node overlay.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, c.client.Latency.Extend(nodeTimeout, rpc.NodeTrips))
	defer cancel()
	report, err := c.client.Held(ctx, node, c.since)
	if err != nil {
		return
	}
	isComplete := c.needsUpdates(report) && addUpdates(ctx, c.client, node, c.since, &report)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.reports[node] = report
	if isComplete {
		c.complete = max(c.complete, report.Told.Revision)
	}
}

// needsUpdates reports whether a node may hold updates that neither its report nor an earlier one
// contains.
func (c *stateCollector) needsUpdates(report overlay.Held) bool {
	summary := report.Told
	if c.since == 0 || summary == nil { // the report has everything, or the node is not ahead
		return false
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	isOlderVersion := report.Settings == nil
	return isOlderVersion || summary.Revision > c.complete
}

// addUpdates adds the objects that may have been updated after a revision, and reports whether the
// node returned them. A network does not record its last change, and older versions return only
// newly created services, so this takes a request for the node's whole state.
func addUpdates(
	ctx context.Context, client *rpc.NodeClient, id overlay.NodeID, since uint64, report *overlay.Held,
) bool {
	full, err := client.Held(ctx, id, 0)
	if err != nil {
		return false
	}

	maps.DeleteFunc(full.Services, func(_ overlay.ServiceID, s overlay.Service) bool {
		return max(s.Created, s.Updated) <= since
	})
	report.Networks = full.Networks
	report.Services = full.Services
	return true
}

// LoggedRevision returns the revision reached by replaying this manager's whole log. Without a
// quorum, the manager cannot tell which entries are committed.
func (m *Manager) LoggedRevision() (uint64, error) {
	s := state.New()
	err := m.raft.Replay(stateMachine{s})
	return s.View().Revision, err
}

// PlanRecovery is a dry run of Recover.
func (m *Manager) PlanRecovery(input RecoveryInput) (overlay.Recovery, error) {
	s := state.New()
	if err := m.raft.Replay(stateMachine{s}); err != nil {
		return overlay.Recovery{}, err
	}
	return s.Recover(input)
}

// Recover starts a new epoch with this node as the only manager. Call it between Open and Run, and
// close the manager if it fails.
func (m *Manager) Recover(input RecoveryInput, control netip.AddrPort) (recovery overlay.Recovery, err error) {
	err = m.raft.Recover(control, func() (uint64, error) {
		var err error
		recovery, err = m.state.Recover(input)
		return m.state.View().Revision, err
	})
	return recovery, err
}
