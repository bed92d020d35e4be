package rpc

import (
	"context"
	"encoding/json"
	"net/http"
	"reflect"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

const (
	heartbeatInterval = time.Second
	lineWriteTimeout  = 10 * time.Second // for one line of a stream
)

// Every join changes every node's state. Each stream therefore pauses after a delta with nodes or leases,
// for longer the more streams its manager serves, so that the next one covers several joins. A delta
// that concerns only other workers is delayed by extraPauses more.
const (
	pausePerStream = time.Millisecond
	maxStreamPause = 500 * time.Millisecond // well below replicationDelay
	extraPauses    = 3
)

// streams holds what the watch streams of one manager share. The zero value is ready to use.
type streams struct {
	deltaEncoder
	open atomic.Int64
}

// pauseAfter returns how long a stream collects changes after it has sent a delta.
func (s *streams) pauseAfter(delta overlay.Delta) time.Duration {
	if len(delta.Nodes)+len(delta.Leases) == 0 {
		return 0
	}
	return min(time.Duration(s.open.Load())*pausePerStream, maxStreamPause)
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
func (e *deltaEncoder) encode(delta overlay.Delta) ([]byte, error) {
	if delta.Full != nil { // specific to one node, and too large to keep
		return encodeLine(watchLine{Delta: &delta})
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	for _, cached := range e.recent {
		// The rows share their contents with the state, so the comparison is shallow.
		sameRevision := cached.line != nil && cached.delta.Revision == delta.Revision
		if sameRevision && reflect.DeepEqual(cached.delta, delta) {
			return cached.line, nil
		}
	}

	line, err := encodeLine(watchLine{Delta: &delta})
	e.recent[e.next] = encodedDelta{delta: delta, line: line}
	e.next = (e.next + 1) % len(e.recent)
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
	w http.ResponseWriter, r *http.Request, source Source, node overlay.NodeID, hello overlay.Hello,
	shared *streams, done <-chan struct{},
) {
	shared.open.Add(1)
	defer shared.open.Add(-1)

	query := r.URL.Query()
	revision, _ := strconv.ParseUint(query.Get("since"), 10, 64)
	epoch, _ := strconv.ParseUint(query.Get("epoch"), 10, 64)
	history := History{Entry: revision, Digest: query.Get("digest")}
	grantRevision, _ := strconv.ParseUint(query.Get("granted"), 10, 64)
	granted := History{Entry: grantRevision, Digest: query.Get("granted_digest")}
	if err := checkHistories(r.Context(), source, node, history, granted); err != nil {
		httpjson.Write(w, nil, err)
		return
	}

	w.Header().Set("Content-Type", "application/x-ndjson")
	s := &watchStream{w: w, source: source, node: node, shared: shared, history: history}
	if !s.send(encodeLine(watchLine{Hello: &hello})) {
		return
	}

	if state := source.StateFor(node); state != nil {
		s.place = state.Place
		if state.Epoch != epoch {
			s.history = History{} // the caller needs the full state
		}
	}
	s.run(r.Context(), done)
}

// checkHistories checks the history of a node's cluster state, and that of a newer lease if it has
// one. A node uses a lease before its cluster state includes it, so the lease may be all that is left
// of a history that the manager has lost.
func checkHistories(ctx context.Context, source Source, node overlay.NodeID, state, granted History) error {
	if err := source.CheckHistory(ctx, node, state); err != nil || granted.Entry == 0 {
		return err
	}
	return source.CheckHistory(ctx, node, granted)
}

// watchStream is the sending side of one node's watch stream.
type watchStream struct {
	w      http.ResponseWriter
	source Source
	node   overlay.NodeID
	shared *streams
	place  overlay.Place // the cluster and epoch when the stream began

	history    History // of the state that the node has
	pace       wake.Pace
	delayUntil time.Time // for deltas that concern only other workers
}

// run sends deltas and heartbeats until a write fails, ctx is done or done is closed.
func (s *watchStream) run(ctx context.Context, done <-chan struct{}) {
	tick := time.NewTicker(heartbeatInterval)
	defer tick.Stop()

	heartbeatDue := true
	for {
		changed := s.source.Changed(s.history.Entry)
		if !s.sendChanges(ctx) {
			return
		}
		if heartbeatDue {
			heartbeat := s.source.Heartbeat()
			if !s.send(encodeLine(watchLine{Heartbeat: &heartbeat})) {
				return
			}
		}

		select {
		case <-tick.C:
			heartbeatDue = true
		case <-changed:
			select { // constant changes must not delay a heartbeat that is due
			case <-tick.C:
				heartbeatDue = true
			default:
				heartbeatDue = false
			}
		case <-ctx.Done():
			return
		case <-done:
			return
		}
	}
}

// sendChanges sends the next delta, if there is one and it is not delayed, and then pauses. It
// reports false if the stream has failed.
func (s *watchStream) sendChanges(ctx context.Context) bool {
	delta, ok := deltaSince(s.source, s.place, s.history, s.node)
	if !ok {
		return true
	}

	pause := s.shared.pauseAfter(delta)
	delayed := pause > 0 && !time.Now().After(s.delayUntil) && concernsOnlyOthers(delta, s.node)
	if !delayed {
		if !s.send(s.shared.encode(delta)) {
			return false
		}
		s.history = History{Entry: delta.Revision, Digest: delta.Digest}
		s.delayUntil = time.Now().Add(extraPauses * pause)
		s.pace.Wait(ctx)
	}

	if pause > 0 {
		select {
		case <-wake.Tick(pause): // streams that resume together can share the next delta
		case <-ctx.Done():
		}
	}
	return true
}

// send writes the result of encoding a line, and reports whether both succeeded.
func (s *watchStream) send(line []byte, encodeErr error) bool {
	if encodeErr != nil {
		return false
	}

	controller := http.NewResponseController(s.w)
	_ = controller.SetWriteDeadline(time.Now().Add(lineWriteTimeout))
	if _, err := s.w.Write(line); err != nil {
		return false
	}
	return controller.Flush() == nil
}
