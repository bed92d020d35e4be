package rpc

import (
	"context"
	"net/http"
	"net/netip"
	"net/url"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
)

// pathLed reports whether a node is connected to managers that have a leader. Any certificate of
// the cluster grants access, because a manager being restored from a backup must not start
// alongside live ones.
const pathLed = "/v1/led"

// follower is a NodeBackend that watches the managers.
type follower interface {
	HasLeader() bool
	Remember(Manager)
}

// managerAddrParam is the query parameter in which a manager sends its own address.
const managerAddrParam = "at"

// withOwnAddr adds this manager's address to a path.
func (h *NodeClient) withOwnAddr(path string) string {
	if !h.At.IsValid() {
		return path
	}
	return path + "?" + url.Values{managerAddrParam: {h.At.String()}}.Encode()
}

// noteManager records a caller that claims to be a manager and has sent its address. The claim is
// verified when the node connects to it.
func (h *Handler) noteManager(r *http.Request) peer {
	p, _ := r.Context().Value(peerKey{}).(peer)
	at, err := netip.ParseAddrPort(r.URL.Query().Get(managerAddrParam))
	if f, ok := h.LocalNode.(follower); ok && err == nil && p.known && p.Role == overlay.Manager {
		f.Remember(Manager{p.Node, at})
	}
	return p
}

func (h *Handler) serveLed(w http.ResponseWriter, r *http.Request) {
	p := h.noteManager(r)
	f, ok := h.LocalNode.(follower)
	httpjson.Write(w, ok && p.known && f.HasLeader(), nil)
}

// HasLeader reports whether the source of the cluster state has a leader.
func (w *Watcher) HasLeader() bool {
	_, b := w.Source()
	return b.HasLeader()
}

// HasLeader asks a node whether it is connected to managers that have a leader. running reports whether
// the node responded; an older manager that lacks this request counts as running.
func (h *NodeClient) HasLeader(ctx context.Context, node overlay.NodeID) (led, running bool) {
	resp, err := h.to(node)(ctx, http.MethodGet, h.withOwnAddr(pathLed), nil)
	if err != nil {
		return false, false
	}
	defer resp.Body.Close()
	err = httpjson.Decode(resp, &led)
	return led, err == nil || overlay.KindOf(err) == overlay.NotFound
}
