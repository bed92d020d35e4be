package cluster

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// fences keeps the addresses of removed nodes from being reused while other nodes may still send to
// them.
type fences struct {
	*consensus
	nodeClient *rpc.NodeClient
	progress   map[overlay.NodeID]*fence // by removed node
}

// fence is the leader's progress on one fence.
type fence struct {
	since   time.Time               // when this leader first saw it; the removal's timestamp may be skewed
	applied map[overlay.NodeID]bool // participants that have applied the removal
}

// lift frees the addresses of removed nodes once every participant of their networks has applied
// the removal, or a forced removal has timed out.
func (fs *fences) lift(ctx context.Context) error {
	for _, f := range fs.state.View().Fences() {
		progress := fs.progress[f.Node]
		if progress == nil {
			if fs.progress == nil {
				fs.progress = map[overlay.NodeID]*fence{}
			}
			progress = &fence{fs.Now(), map[overlay.NodeID]bool{}}
			fs.progress[f.Node] = progress
		}
		if !(f.Forced && fs.Now().Sub(progress.since) > forcedFenceTimeout) &&
			!fs.removalApplied(ctx, f, progress.applied) {
			continue
		}
		if _, err := propose[state.RemovalResult](ctx, fs.consensus, "", state.Unfence{
			Node: f.Node, Now: fs.Now().Unix(),
		}); err != nil {
			return err
		}
		delete(fs.progress, f.Node)
		fs.Log.Info("the addresses of a removed node can be leased again", "node", f.Node)
	}
	return nil
}

// removalApplied reports whether all participants have applied the removal. It queries those that
// are not in applied.
func (fs *fences) removalApplied(
	ctx context.Context, f state.Fence, applied map[overlay.NodeID]bool,
) bool {
	var g errgroup.Group
	g.SetLimit(nodeConcurrency)
	var mu sync.Mutex
	for _, id := range f.Participants {
		mu.Lock()
		done := applied[id]
		mu.Unlock()
		if done {
			continue
		}
		g.Go(func() error {
			nodeCtx, cancel := context.WithTimeout(ctx, nodeTimeout)
			defer cancel()
			err := fs.nodeClient.Of(id).AwaitRemoval(nodeCtx, f.Node)
			if err == nil {
				mu.Lock()
				applied[id] = true
				mu.Unlock()
			}
			return err
		})
	}
	return g.Wait() == nil
}
