package cluster

import (
	"context"
	"sync"

	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// levels raises the cluster's feature level as managers are upgraded.
type levels struct {
	*consensus
	admitting sync.RWMutex // read-locked to add a manager, write-locked to raise the level
}

// raise raises the cluster's feature level by one if all managers support the next level.
func (ls *levels) raise(ctx context.Context) error {
	next := ls.state.Level() + 1
	if next > state.Level {
		return nil
	}
	ls.admitting.Lock()
	defer ls.admitting.Unlock()
	if !ls.state.View().Ready() || len(ls.managersBelow(next)) > 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, leaderTaskTimeout)
	defer cancel()
	_, err := propose[state.LevelResult](ctx, ls.consensus, "", state.SetLevel{Level: next})
	if err == nil {
		ls.Log.Info("raised the cluster's feature level",
			"level", next)
	}
	return err
}

// admit calls join to make a node a manager, if the node supports the cluster's feature level. The
// level cannot rise in the meantime.
func (ls *levels) admit(
	n overlay.Node, record func(overlay.NodeID) (overlay.NodeRecord, bool), join func() error,
) error {
	ls.admitting.RLock()
	defer ls.admitting.RUnlock()
	level := ls.state.Level()
	if behind := overlay.Behind(level, []overlay.Node{n}, record); len(behind) > 0 {
		return overlay.Errorf(overlay.Unsupported,
			"node %s cannot be a manager because it does not support the cluster's feature level %d; upgrade heddle on it first, or keep it as a worker",
			behind[0], level)
	}
	return join()
}
