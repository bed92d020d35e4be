package cluster

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
)

const (
	// bypassTimeout limits the wait for nodes to report workloads that bypass an egress IP.
	bypassTimeout = time.Second

	// settleTimeout is how long nodes get to move default routes to the network of a new egress IP.
	settleTimeout      = 2 * time.Second
	settlePollInterval = 100 * time.Millisecond
)

// bypassing returns, as NODE/NAME, the workloads that an egress IP selects but that route their
// traffic through another network. Only their nodes can tell; those that do not answer are left out.
func (es *egressIPs) bypassing(ctx context.Context, e overlay.EgressIP) (workloads []string) {
	nodes := map[overlay.NodeID]bool{}
	down := es.Observer.Suspended()
	for _, claim := range es.Observer.Claims(e.Network) {
		if _, suspended := down[claim.Record.Owner]; !suspended && e.Selects(claim.Record.Tags) {
			nodes[claim.Record.Owner] = true
		}
	}

	ctx, cancel := context.WithTimeout(ctx, es.forNodes(bypassTimeout))
	defer cancel()

	var g errgroup.Group
	g.SetLimit(nodeConcurrency)
	var mu sync.Mutex
	for id := range nodes {
		g.Go(func() error {
			node := es.state.View().Nodes[id].Name
			names, err := es.nodeClient.Of(id).Bypassing(ctx, e)
			if err != nil {
				es.Log.Debug("failed to check a node for workloads that bypass an egress IP",
					"node", node, "err", err)
			}

			mu.Lock()
			defer mu.Unlock()
			for _, name := range names {
				workloads = append(workloads, node+"/"+name)
			}
			return nil
		})
	}
	_ = g.Wait()

	slices.Sort(workloads)
	return workloads
}

// settledBypassing is like bypassing, but waits up to settleTimeout for the list to become empty.
func (es *egressIPs) settledBypassing(ctx context.Context, e overlay.EgressIP) []string {
	deadline := time.Now().Add(es.forNodes(settleTimeout))
	for {
		workloads := es.bypassing(ctx, e)
		if len(workloads) == 0 || time.Now().After(deadline) {
			return workloads
		}
		time.Sleep(settlePollInterval)
	}
}
