package rpc

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/heddle-net/heddle/internal/lasting"
)

const (
	saveEvery = 100 * time.Millisecond // minimum interval between saves
	saveShare = 20                     // the interval is this many times the last save's duration
	saveMax   = 5 * time.Second        // limit of that interval
)

// Each save writes the entries of all nodes, and each node causes changes, so the interval between
// saves also grows with the square of their number.
const (
	savePerPair  = 500 * time.Microsecond
	saveMaxLarge = 30 * time.Second
)

// runSaver writes the cluster state to disk when it changes, and once more when ctx is done.
func (w *Watcher) runSaver(ctx context.Context) {
	failing := false
	nextSave := time.Now()
	for stopping := false; !stopping; {
		select {
		case <-ctx.Done():
			stopping = true
		case <-w.unsaved:
			// The jitter keeps the write away from the request that caused the change.
			select {
			case <-ctx.Done():
				stopping = true
			case <-time.After(max(time.Until(nextSave), rand.N(saveEvery))):
			}
		}

		begun := time.Now()
		err := w.Save()
		state := w.ClusterState()
		nextSave = time.Now().Add(saveInterval(time.Since(begun), len(state.Nodes)))

		if err != nil && !failing {
			w.Log.Error("failed to save cluster state; retrying", "rev", state.Revision, "err", err)
		}
		if failing = err != nil; failing {
			lasting.Record(w.Log, time.Until(nextSave), "failed to save cluster state; retrying", "err", err)
		}
	}
}

// saveInterval returns the minimum time after a save until the next one. The whole state is written
// each time, so a large one must not saturate the disk.
func saveInterval(took time.Duration, nodes int) time.Duration {
	byDuration := min(saveShare*took, saveMax)
	bySize := min(time.Duration(nodes*nodes)*savePerPair, saveMaxLarge)
	return max(saveEvery, byDuration, bySize)
}

// Save returns once the current cluster state is on disk. Run calls it shortly after each change,
// and again after a failure.
func (w *Watcher) Save() error {
	w.saving.Lock()
	defer w.saving.Unlock()

	w.mu.Lock()
	state, dirty := w.clusterState, w.dirty
	w.dirty = false
	w.mu.Unlock()
	if !dirty {
		return nil
	}

	err := w.Store.SaveClusterState(state)
	if err != nil {
		w.mu.Lock()
		w.dirty = true
		w.mu.Unlock()
		w.unsaved.Send()
	}
	return err
}
