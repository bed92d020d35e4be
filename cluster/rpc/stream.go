package rpc

import (
	"encoding/json"
	"net/http"
	"strconv"
	"time"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

const (
	beatEvery  = time.Second
	writeLimit = 10 * time.Second // for one line of a stream
)

// watchLine is a line of a watch stream.
type watchLine struct {
	Hello *overlay.Hello `json:"hello,omitempty"`
	Delta *overlay.Delta `json:"delta,omitempty"`
	Beat  *Heartbeat     `json:"beat,omitempty"`
}

// watch streams the cluster state that the caller may see, starting from the caller's revision,
// with a heartbeat every second.
func watch(
	w http.ResponseWriter, r *http.Request, s Source, node overlay.NodeID, hello overlay.Hello,
	done <-chan struct{},
) {
	rev, _ := strconv.ParseUint(r.URL.Query().Get("since"), 10, 64)
	epoch, _ := strconv.ParseUint(r.URL.Query().Get("epoch"), 10, 64)
	has := History{rev, r.URL.Query().Get("digest")}
	if err := s.Meet(r.Context(), node, has); err != nil {
		httpjson.Write(w, nil, err)
		return
	}
	w.Header().Set("Content-Type", "application/x-ndjson")
	out, enc := http.NewResponseController(w), json.NewEncoder(w)
	send := func(e watchLine) bool {
		_ = out.SetWriteDeadline(time.Now().Add(writeLimit))
		return enc.Encode(e) == nil && out.Flush() == nil
	}
	if !send(watchLine{Hello: &hello}) {
		return
	}
	first := s.FactsFor(node)
	if first != nil && first.Epoch != epoch {
		has = History{} // from a different epoch
	}
	tick := time.NewTicker(beatEvery)
	defer tick.Stop()
	place := overlay.Place{}
	if first != nil {
		place = first.Place
	}
	beat := true
	var pace wake.Pace
	for {
		changed := s.Changed(has.Entry)
		if d, ok := nextSince(s, place, has, node); ok {
			if !send(watchLine{Delta: &d}) {
				return
			}
			has = History{d.Revision, d.Digest}
			pace.Wait(r.Context())
		}
		if beat {
			b := s.Beat()
			if !send(watchLine{Beat: &b}) {
				return
			}
		}
		select {
		case <-tick.C:
			beat = true
		case <-changed:
			beat = false
		case <-r.Context().Done():
			return
		case <-done:
			return
		}
	}
}
