package rpc

import (
	"context"
	"net/http"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// StateCache gives access to a node's cached cluster state. Managers use it during disaster
// recovery, and to detect that the cluster was recovered without them.
type StateCache interface {
	// Held returns the node's cached state that is newer than a revision.
	Held(ctx context.Context, since uint64) (overlay.Held, error)
	// Removal returns the signed removal of a node, if this node has it.
	Removal(overlay.NodeID) (s overlay.Signed, removed bool)
}

var cachedState = calls.On(calls.Operator, calls.Here, "POST /v1/holder/held",
	"Returns the node's cached cluster state that is newer than a revision.",
	calls.With(StateCache.Held))

// maxHeld limits a Held response in bytes. It fits the largest supported cluster.
const maxHeld = 64 << 20

// pathRemoval returns the caller's own removal, if there is one.
const pathRemoval = "/v1/removal"

// Self returns the ID of the local node.
func (h *NodeClient) Self() overlay.NodeID { return h.self }

// Held returns a node's cached state that is newer than a revision. An older manager that lacks
// this request counts as reachable, with empty state.
func (h *NodeClient) Held(
	ctx context.Context, node overlay.NodeID, since uint64,
) (overlay.Held, error) {
	held, err := cachedState.Ask(ctx, calls.Client{Send: h.limitedSender(maxHeld, node)}, calls.To{}, since)
	if overlay.KindOf(err) == overlay.NotFound {
		return overlay.Held{}, nil
	}
	return held, err
}

// Removal asks a node whether this one was removed. It does not verify the signature.
func (h *NodeClient) Removal(
	ctx context.Context, node overlay.NodeID,
) (s overlay.Signed, removed bool, err error) {
	resp, err := h.to(node)(ctx, http.MethodGet, h.withOwnAddr(pathRemoval), nil)
	if err != nil {
		return s, false, err
	}
	defer resp.Body.Close()
	err = httpjson.Decode(resp, &s)
	return s, err == nil && s.Body != nil, err
}

// serveRemoval serves anyone with a certificate of the cluster, because a removed node has no other
// way to find out.
func (h *Handler) serveRemoval(w http.ResponseWriter, r *http.Request) {
	var s overlay.Signed
	p := h.noteManager(r)
	if cache, ok := h.LocalNode.(StateCache); ok && p.known {
		s, _ = cache.Removal(p.Node)
	}
	httpjson.Write(w, s, nil)
}

// Leave stops watching removed managers: those removed in a later epoch, and the current source,
// which would not report its own removal. Gossip may deliver these removals before any manager
// does. The caller must have verified them.
func (w *Watcher) Leave(removals map[overlay.NodeID]overlay.Signed) {
	w.mu.Lock()
	f := w.clusterState
	newRemovals := map[overlay.NodeID]overlay.Signed{}
	for id, s := range removals {
		var r overlay.Removal
		if f.Removed(id) || s.Decode(overlay.DomainRemoval, &r) != nil {
			continue
		}
		if overlay.EpochOf(r.Index) > overlay.EpochOf(f.Revision) ||
			(id == w.source && id != w.Self) {
			newRemovals[id] = s
		}
	}
	if len(newRemovals) == 0 {
		w.mu.Unlock()
		return
	}
	w.clusterState = overlay.Delta{Revision: f.Revision, Removals: newRemovals}.Apply(f)
	w.dirty = true
	w.unsaved.Send()
	close(w.newer)
	close(w.swap)
	w.newer, w.swap = make(chan struct{}), make(chan struct{})
	w.mu.Unlock()
	w.Log.Warn("managers known to this node were removed from the cluster", "managers", len(newRemovals))
	w.Client.Close()
	select {
	case w.changed <- struct{}{}:
	default:
	}
}
