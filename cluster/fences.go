package cluster

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// forcedFenceTimeout is how long the fence of a forced removal waits for the participants.
const forcedFenceTimeout = 10 * time.Minute

// fences keeps the addresses of removed nodes from being reused while other nodes may still send to
// them.
type fences struct {
	*consensus
	nodeClient *rpc.NodeClient
	progress   map[overlay.NodeID]*fenceProgress // by removed node
}

// fenceProgress is the leader's progress on one fence.
type fenceProgress struct {
	since   time.Time               // when this leader first saw it; the removal's timestamp may be skewed
	applied map[overlay.NodeID]bool // participants that have applied the removal
}

// lift frees the addresses of removed nodes once every participant of their networks has applied
// the removal, or a forced removal has timed out.
func (fs *fences) lift(ctx context.Context) error {
	failed := map[overlay.NodeID]bool{}
	for _, fence := range fs.state.View().Fences() {
		progress := fs.progressOf(fence.Node)
		timedOut := fence.Forced && fs.Now().Sub(progress.since) > forcedFenceTimeout
		if !timedOut && !fs.removalApplied(ctx, fence, progress.applied, failed) {
			continue
		}

		unfence := state.Unfence{Node: fence.Node, Now: fs.Now().Unix()}
		if _, err := propose[state.RemovalResult](ctx, fs.consensus, "", unfence); err != nil {
			return err
		}
		delete(fs.progress, fence.Node)
		fs.Log.Info("the addresses of a removed node can be leased again", "node", fence.Node)
	}
	return nil
}

// progressOf returns the progress on the fence of a removed node, and starts tracking a new one.
func (fs *fences) progressOf(node overlay.NodeID) *fenceProgress {
	if fs.progress == nil {
		fs.progress = map[overlay.NodeID]*fenceProgress{}
	}
	if fs.progress[node] == nil {
		fs.progress[node] = &fenceProgress{since: fs.Now(), applied: map[overlay.NodeID]bool{}}
	}
	return fs.progress[node]
}

// removalApplied reports whether all participants have applied the removal. It queries those that
// are not in applied, and adds the ones that confirm. It skips and extends failed, so that a dead
// participant costs one timeout for all fences.
func (fs *fences) removalApplied(ctx context.Context, fence state.Fence, applied, failed map[overlay.NodeID]bool) bool {
	pending := slices.DeleteFunc(slices.Clone(fence.Participants), func(id overlay.NodeID) bool {
		return applied[id] || failed[id]
	})

	var g errgroup.Group
	g.SetLimit(surveyConcurrency)
	var mu sync.Mutex
	for _, id := range pending {
		g.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, fs.forNodes(nodeTimeout))
			defer cancel()
			err := fs.nodeClient.Of(id).AwaitRemoval(ctx, fence.Node)

			mu.Lock()
			defer mu.Unlock()
			applied[id], failed[id] = err == nil, err != nil
			return nil
		})
	}
	_ = g.Wait()
	return !slices.ContainsFunc(fence.Participants, func(id overlay.NodeID) bool { return !applied[id] })
}
