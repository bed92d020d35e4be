//go:build linux

package daemon

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

var _ rpc.Witness = nodeService{}

// Sightings implements rpc.Witness.
func (h nodeService) Sightings(_ context.Context, nodes []overlay.NodeID) (map[overlay.NodeID]rpc.Sighting, error) {
	g := h.m.gossip.Load()
	if g == nil || h.m.rpcAgent.Load() == nil {
		return nil, errStarting
	}

	seen := map[overlay.NodeID]rpc.Sighting{}
	for _, id := range nodes {
		status, _ := observer{h.m}.Peer(id)
		seen[id] = rpc.Sighting{Daemon: status == "ready", DataPaths: h.m.paths.ProbeDataPaths(id)}
	}
	return seen, nil
}

const (
	predecessorTimeout = time.Minute // covers failure detection in the largest cluster
	predecessorRetry   = time.Second
)

// awaitPredecessor repeats a join for as long as the managers are unsure whether the ephemeral node that
// has this host's name or address is gone.
func awaitPredecessor(ctx context.Context, join func() (overlay.MemberReply, error)) (overlay.MemberReply, error) {
	for deadline := time.Now().Add(predecessorTimeout); ; {
		reply, err := join()
		if !rpc.IsPredecessorPending(err) || time.Now().After(deadline) {
			return reply, err
		}

		httpjson.Waiting(ctx, "the managers to confirm that the node with this host's name or address is gone")
		select {
		case <-ctx.Done():
			return reply, err
		case <-time.After(predecessorRetry):
		}
	}
}
