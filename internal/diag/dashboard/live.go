package dashboard

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"
)

// latest caches the most recent snapshot for all browsers.
type latest struct {
	source Source

	mu    sync.Mutex
	seen  Snapshot
	lists lists
	at    time.Time     // when the snapshot arrived
	took  time.Duration // how long it took
}

// The refresh interval grows with the time that a snapshot takes.
const (
	minRefresh = 2 * time.Second
	maxRefresh = 10 * time.Second
	share      = 20 // spend at most a twentieth of the time on snapshots
)

// pause returns how long to cache a snapshot, given how long it took.
func pause(took time.Duration) time.Duration { return min(max(minRefresh, share*took), maxRefresh) }

// get returns the current lists and the time until they should be refreshed.
func (l *latest) get(ctx context.Context) (lists, time.Duration, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if left := pause(l.took) - time.Since(l.at); left > 0 && l.lists != nil {
		return l.lists, left, nil
	}
	began := time.Now()
	p, err := l.source.Snapshot(ctx)
	if err != nil {
		return nil, minRefresh, err
	}
	l.lists = listsOf(p, l.seen)
	l.seen, l.at, l.took = p, time.Now(), time.Since(began)
	return l.lists, pause(l.took), nil
}

// live streams the lists, and then their changes, as server-sent events (HTML, section 9.2).
type live struct{ now latest }

func (l *live) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	stream := http.NewResponseController(w) // the response never ends, so clear its deadlines
	_ = errors.Join(stream.SetReadDeadline(time.Time{}), stream.SetWriteDeadline(time.Time{}))
	send := func(name string, data any) error {
		b, err := json.Marshal(data)
		if err == nil {
			_, err = fmt.Fprintf(w, "event: %s\ndata: %s\n\n", name, b)
		}
		return err
	}
	had := lists{}
	err := send("begin", nil)
	for err == nil {
		now, wait, failed := l.now.get(r.Context())
		if failed != nil {
			err = send("trouble", failed.Error())
		} else {
			err = send("changes", changes(had, now)) // sent even if empty, as a heartbeat
			had = now
		}
		if e := stream.Flush(); err == nil {
			err = e
		}
		select {
		case <-r.Context().Done():
			return
		case <-time.After(wait):
		}
	}
}
