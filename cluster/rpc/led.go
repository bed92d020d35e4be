package rpc

import (
	"context"
	"net/http"
	"net/netip"
	"net/url"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
)

// pathLed tells whether managers that have a leader are in reach of the node. It is for whoever has
// a certificate of the cluster: one that is restored from a backup must not begin beside them.
const pathLed = "/v1/led"

// follower is a Holder that follows the managers.
type follower interface {
	Led() bool
	Meet(Manager)
}

// askedAt is where a manager that asks says that it answers.
const askedAt = "at"

// introduced is a path with where this manager answers.
func (h *Holders) introduced(path string) string {
	if !h.At.IsValid() {
		return path
	}
	return path + "?" + url.Values{askedAt: {h.At.String()}}.Encode()
}

// meet tells the node of a manager that asks, and says where it answers. Whether it is one is seen
// when it is asked for facts.
func (h *Handler) meet(r *http.Request) peer {
	p, _ := r.Context().Value(peerKey{}).(peer)
	at, err := netip.ParseAddrPort(r.URL.Query().Get(askedAt))
	if f, is := h.Holder.(follower); is && err == nil && p.known && p.Role == overlay.Manager {
		f.Meet(Manager{p.Node, at})
	}
	return p
}

func (h *Handler) tellLed(w http.ResponseWriter, r *http.Request) {
	p := h.meet(r)
	f, is := h.Holder.(follower)
	httpjson.Write(w, is && p.known && f.Led(), nil)
}

// Led says whether the managers that the facts come from have a leader.
func (w *Watcher) Led() bool {
	_, b := w.Source()
	return b.Led()
}

// Led asks a node whether managers that have a leader are in its reach. runs is false where nobody
// answers; a manager of a build that does not know the call runs.
func (h *Holders) Led(ctx context.Context, node overlay.NodeID) (led, runs bool) {
	resp, err := h.to(node)(ctx, http.MethodGet, h.introduced(pathLed), nil)
	if err != nil {
		return false, false
	}
	defer resp.Body.Close()
	err = httpjson.Decode(resp, &led)
	return led, err == nil || overlay.KindOf(err) == overlay.NotFound
}
