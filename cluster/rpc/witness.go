package rpc

import (
	"context"
	"net/http"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// Witness is a Holder that also tells what the managers have said, for those that were lost, or
// that the others went on without.
type Witness interface {
	// Held is what the node holds of the managers' word that is later than a revision.
	Held(ctx context.Context, since uint64) (overlay.Held, error)
	// Removal is the managers' word that a node is out, if this node knows of it.
	Removal(overlay.NodeID) (s overlay.Signed, out bool)
}

var holds = calls.On(calls.Operator, calls.Here, "POST /v1/holder/held",
	"Tells what the node holds of the managers' word that is later than a revision.",
	calls.With(Witness.Held))

// maxHeld bounds what a node may hold, in bytes: as much as there is in the largest cluster.
const maxHeld = 64 << 20

// pathRemoval tells the node that asks its own removal, if there is one.
const pathRemoval = "/v1/removal"

// Self is the node that asks.
func (h *Holders) Self() overlay.NodeID { return h.self }

// Held asks a node what it holds of the managers' word that is later than a revision. A manager of
// a build that does not know the call is there, and tells nothing.
func (h *Holders) Held(
	ctx context.Context, node overlay.NodeID, since uint64,
) (overlay.Held, error) {
	held, err := holds.Ask(ctx, calls.Client{Send: h.upTo(maxHeld, node)}, calls.To{}, since)
	if overlay.KindOf(err) == overlay.NotFound {
		return overlay.Held{}, nil
	}
	return held, err
}

// Removal asks a node whether this one was removed. The answer is not checked.
func (h *Holders) Removal(
	ctx context.Context, node overlay.NodeID,
) (s overlay.Signed, out bool, err error) {
	resp, err := h.to(node)(ctx, http.MethodGet, h.introduced(pathRemoval), nil)
	if err != nil {
		return s, false, err
	}
	defer resp.Body.Close()
	err = httpjson.Decode(resp, &s)
	return s, err == nil && s.Body != nil, err
}

// tellRemoval answers whoever has a certificate of the cluster, since who was removed is told
// nothing else.
func (h *Handler) tellRemoval(w http.ResponseWriter, r *http.Request) {
	var s overlay.Signed
	p := h.meet(r)
	if witness, is := h.Holder.(Witness); is && p.known {
		s, _ = witness.Removal(p.Node)
	}
	httpjson.Write(w, s, nil)
}

// Leave adds the removals of managers that the cluster went on without, and that of the manager
// which this node follows, who would not tell it: they are followed no more. Others may know of
// that before this node meets a manager that tells it. The caller has checked them.
func (w *Watcher) Leave(removals map[overlay.NodeID]overlay.Signed) {
	w.mu.Lock()
	f := w.facts
	fresh := map[overlay.NodeID]overlay.Signed{}
	for id, s := range removals {
		var r overlay.Removal
		if f.Removed(id) || s.Decode(overlay.DomainRemoval, &r) != nil {
			continue
		}
		if overlay.EpochOf(r.Index) > overlay.EpochOf(f.Revision) ||
			(id == w.source && id != w.Self) {
			fresh[id] = s
		}
	}
	if len(fresh) == 0 {
		w.mu.Unlock()
		return
	}
	w.facts = overlay.Delta{Revision: f.Revision, Removals: fresh}.Apply(f)
	w.dirty = true
	close(w.newer)
	close(w.swap)
	w.newer, w.swap = make(chan struct{}), make(chan struct{})
	w.mu.Unlock()
	w.Log.Warn("managers that this node knows are out of the cluster", "managers", len(fresh))
	w.Client.Close()
	select {
	case w.changed <- struct{}{}:
	default:
	}
}
