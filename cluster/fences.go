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

// fences keep the addresses of removed nodes from others, until nobody sends to them any more.
type fences struct {
	*consensus
	holders *rpc.Holders
	seen    map[overlay.NodeID]*fence // by the removed node
}

// fence is what a leader has seen of one.
type fence struct {
	since time.Time               // its first sight: clocks may have been off when it was made
	known map[overlay.NodeID]bool // who acts by the removal
}

// lift lets the addresses of removed nodes go to others once every participant of their
// networks acts by the removal, or time is enough.
func (fs *fences) lift(ctx context.Context) error {
	if fs.state.Level() < 2 {
		return nil
	}
	for _, f := range fs.state.View().Fences() {
		seen := fs.seen[f.Node]
		if seen == nil {
			if fs.seen == nil {
				fs.seen = map[overlay.NodeID]*fence{}
			}
			seen = &fence{fs.Now(), map[overlay.NodeID]bool{}}
			fs.seen[f.Node] = seen
		}
		if !(f.Forced && fs.Now().Sub(seen.since) > fenceMax) &&
			!fs.forgotten(ctx, f, seen.known) {
			continue
		}
		if _, err := propose[state.RemovalResult](ctx, fs.consensus, "", state.Unfence{
			Node: f.Node, Now: fs.Now().Unix(),
		}); err != nil {
			return err
		}
		delete(fs.seen, f.Node)
		fs.Log.Info("the addresses of a removed node can be leased again", "node", f.Node)
	}
	return nil
}

// forgotten asks the participants that are not known to act by a removal.
func (fs *fences) forgotten(
	ctx context.Context, f state.Fence, known map[overlay.NodeID]bool,
) bool {
	var g errgroup.Group
	g.SetLimit(askWidth)
	var mu sync.Mutex
	for _, id := range f.Participants {
		mu.Lock()
		is := known[id]
		mu.Unlock()
		if is {
			continue
		}
		g.Go(func() error {
			wait, cancel := context.WithTimeout(ctx, askTime)
			defer cancel()
			err := fs.holders.Of(id).Forgot(wait, f.Node)
			if err == nil {
				mu.Lock()
				known[id] = true
				mu.Unlock()
			}
			return err
		})
	}
	return g.Wait() == nil
}
