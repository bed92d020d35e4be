package rpc

import "github.com/heddle-net/heddle/overlay"

// nextDelta returns the delta from state to the source's state, if that is newer.
func nextDelta(source Source, state *overlay.ClusterState, self overlay.NodeID) (overlay.Delta, bool) {
	return deltaSince(source, state.Place, historyOf(state), self)
}

// baseRevision returns the revision that deltas build on. It is 0, which requests the full state, if
// the state was stored by an older build that dropped fields it did not know.
func baseRevision(state *overlay.ClusterState) uint64 {
	if state.Level == 0 || state.Reads < overlay.Level {
		return 0
	}
	return state.Revision
}

// markComplete returns a copy of a full state, marked as read by this build.
func markComplete(state *overlay.ClusterState) *overlay.ClusterState {
	complete := *state
	complete.Reads = overlay.Level
	return &complete
}

// deltaSince is like nextDelta for a node with the given history. A node whose history has diverged
// gets the full state.
func deltaSince(
	source Source, place overlay.Place, history History, node overlay.NodeID,
) (overlay.Delta, bool) {
	diverged := source.History(history.Entry).Differs(history)
	if !diverged {
		if !isNewerThan(source, history.Entry) {
			return overlay.Delta{}, false
		}
		if history.Entry > 0 {
			if delta, ok := source.Since(history.Entry, node); ok {
				return delta, true
			}
		}
	}

	state := source.StateFor(node)
	if state == nil {
		return overlay.Delta{}, false
	}
	hasNothingNew := state.Revision < history.Entry || (state.Revision == history.Entry && !diverged)
	if state.Place == place && hasNothingNew {
		return overlay.Delta{}, false
	}
	return overlay.Delta{V: 1, Revision: state.Revision, Digest: state.Digest, Full: state}, true
}

// isNewerThan reports whether the source's state is newer than a revision.
func isNewerThan(source Source, revision uint64) bool {
	select {
	case <-source.Changed(revision):
		return true
	default:
		return false
	}
}
