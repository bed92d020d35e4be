package rpc

import (
	"encoding/json"
	"net/http"
	"reflect"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

const (
	heartbeatInterval = time.Second
	lineWriteTimeout  = 10 * time.Second // for one line of a stream
)

// Every join changes every node's state. While a manager serves more than spreadAbove streams, each
// of them therefore pauses after a delta with nodes or leases, so that the next one covers several
// joins. A delta that concerns only other workers is held back for heldPauses more.
const (
	pausePerStream = 2 * time.Millisecond
	maxStreamPause = 500 * time.Millisecond // well below replicationDelay
	heldPauses     = 3
)

// streams holds what the watch streams of one manager share. The zero value is ready to use.
type streams struct {
	deltaEncoder
	open atomic.Int64
}

// pauseAfter returns how long a stream collects changes after it has sent d.
func (s *streams) pauseAfter(d overlay.Delta) time.Duration {
	n := s.open.Load()
	if n <= spreadAbove || len(d.Nodes)+len(d.Leases) == 0 {
		return 0
	}
	return min(time.Duration(n)*pausePerStream, maxStreamPause)
}

// watchLine is a line of a watch stream.
type watchLine struct {
	Hello     *overlay.Hello `json:"hello,omitempty"`
	Delta     *overlay.Delta `json:"delta,omitempty"`
	Heartbeat *Heartbeat     `json:"beat,omitempty"`
}

// deltaEncoder encodes a delta once for all streams that send the same one. The zero value is ready
// to use.
type deltaEncoder struct {
	mu     sync.Mutex
	recent [4]encodedDelta // nodes in different networks get different deltas
	next   int
}

type encodedDelta struct {
	delta overlay.Delta
	line  []byte
}

// encode returns the line for a delta. The caller must not modify either.
func (e *deltaEncoder) encode(d overlay.Delta) ([]byte, error) {
	if d.Full != nil { // specific to one node, and too large to keep
		return encodeLine(watchLine{Delta: &d})
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, r := range e.recent {
		// The rows share their contents with the state, so the comparison is shallow.
		if r.line != nil && r.delta.Revision == d.Revision && reflect.DeepEqual(r.delta, d) {
			return r.line, nil
		}
	}
	line, err := encodeLine(watchLine{Delta: &d})
	e.recent[e.next], e.next = encodedDelta{d, line}, (e.next+1)%len(e.recent)
	return line, err
}

func encodeLine(l watchLine) ([]byte, error) {
	b, err := json.Marshal(l)
	if err != nil {
		return nil, err
	}
	return append(b, '\n'), nil
}

// watch streams the cluster state that the caller may see, starting from the caller's revision,
// with a heartbeat every second.
func watch(
	w http.ResponseWriter, r *http.Request, s Source, node overlay.NodeID, hello overlay.Hello,
	all *streams, done <-chan struct{},
) {
	all.open.Add(1)
	defer all.open.Add(-1)
	rev, _ := strconv.ParseUint(r.URL.Query().Get("since"), 10, 64)
	epoch, _ := strconv.ParseUint(r.URL.Query().Get("epoch"), 10, 64)
	has := History{rev, r.URL.Query().Get("digest")}
	if err := s.CheckHistory(r.Context(), node, has); err != nil {
		httpjson.Write(w, nil, err)
		return
	}
	w.Header().Set("Content-Type", "application/x-ndjson")
	out := http.NewResponseController(w)
	send := func(line []byte, err error) bool {
		if err == nil {
			_ = out.SetWriteDeadline(time.Now().Add(lineWriteTimeout))
			_, err = w.Write(line)
		}
		return err == nil && out.Flush() == nil
	}
	if !send(encodeLine(watchLine{Hello: &hello})) {
		return
	}
	first := s.StateFor(node)
	if first != nil && first.Epoch != epoch {
		has = History{} // from a different epoch
	}
	tick := time.NewTicker(heartbeatInterval)
	defer tick.Stop()
	place := overlay.Place{}
	if first != nil {
		place = first.Place
	}
	beat := true
	var pace wake.Pace
	var holdUntil time.Time
	for {
		changed := s.Changed(has.Entry)
		if d, ok := nextSince(s, place, has, node); ok {
			pause := all.pauseAfter(d)
			if pause == 0 || time.Now().After(holdUntil) || !concernsOthers(d, node) {
				if !send(all.encode(d)) {
					return
				}
				has, holdUntil = History{d.Revision, d.Digest}, time.Now().Add(heldPauses*pause)
				pace.Wait(r.Context())
			}
			if pause > 0 {
				select {
				case <-wake.Tick(pause): // streams that resume together can share the next delta
				case <-r.Context().Done():
				}
			}
		}
		if beat {
			b := s.Heartbeat()
			if !send(encodeLine(watchLine{Heartbeat: &b})) {
				return
			}
		}
		select {
		case <-tick.C:
			beat = true
		case <-changed:
			select { // constant changes must not delay a heartbeat that is due
			case <-tick.C:
				beat = true
			default:
				beat = false
			}
		case <-r.Context().Done():
			return
		case <-done:
			return
		}
	}
}
