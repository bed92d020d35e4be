package cluster

import (
	"context"
	"sync"

	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// levels raises the cluster's feature level with its managers.
type levels struct {
	*consensus
	admitting sync.RWMutex // held by who makes managers; alone, by who raises the level
}

// raise raises the cluster's feature level by one when all managers read the next.
func (ls *levels) raise(ctx context.Context) error {
	next := ls.state.Level() + 1
	if next > state.Level {
		return nil
	}
	ls.admitting.Lock()
	defer ls.admitting.Unlock()
	if !ls.state.View().Ready() || len(ls.behind(next)) > 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, dutyTimeout)
	defer cancel()
	_, err := propose[state.LevelResult](ctx, ls.consensus, "", state.SetLevel{Level: next})
	if err == nil {
		ls.Log.Info("all managers read the next feature level; it counts from now on",
			"level", next)
	}
	return err
}

// admit has join make a manager of a node, if that reads what the others write. The level does not
// rise meanwhile.
func (ls *levels) admit(
	n overlay.Node, said func(overlay.NodeID) (overlay.NodeRecord, bool), join func() error,
) error {
	ls.admitting.RLock()
	defer ls.admitting.RUnlock()
	level := ls.state.Level()
	if behind := overlay.Behind(level, []overlay.Node{n}, said); len(behind) > 0 {
		return overlay.Errorf(overlay.Unsupported,
			"node %s can't be a manager of this cluster, which is at feature level %d; upgrade heddle there first, or let it be a worker",
			behind[0], level)
	}
	return join()
}
