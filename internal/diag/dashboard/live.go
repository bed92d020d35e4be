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

// snapshotCache caches the most recent snapshot for all browsers.
type snapshotCache struct {
	source Source

	mu    sync.Mutex
	seen  Snapshot
	lists lists
	at    time.Time     // when the snapshot arrived
	took  time.Duration // how long it took
}

// The refresh interval grows with the time that a snapshot takes.
const (
	minRefresh    = 2 * time.Second
	maxRefresh    = 10 * time.Second
	refreshFactor = 20 // spend at most a twentieth of the time on snapshots
)

// refreshInterval returns how long to cache a snapshot, given how long it took.
func refreshInterval(took time.Duration) time.Duration {
	return min(max(minRefresh, refreshFactor*took), maxRefresh)
}

// get returns the current lists and the time until they should be refreshed.
func (l *snapshotCache) get(ctx context.Context) (lists, time.Duration, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if left := refreshInterval(l.took) - time.Since(l.at); left > 0 && l.lists != nil {
		return l.lists, left, nil
	}
	began := time.Now()
	p, err := l.source.Snapshot(ctx)
	if err != nil {
		return nil, minRefresh, err
	}
	l.lists = listsOf(p, l.seen)
	l.seen, l.at, l.took = p, time.Now(), time.Since(began)
	return l.lists, refreshInterval(l.took), nil
}

// live streams the lists, and then their changes, as server-sent events (HTML, section 9.2).
type live struct{ cache snapshotCache }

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
	previous := lists{}
	err := send("begin", nil)
	for err == nil {
		now, wait, failed := l.cache.get(r.Context())
		if failed != nil {
			err = send("trouble", failed.Error())
		} else {
			err = send("changes", changes(previous, now)) // sent even if empty, as a heartbeat
			previous = now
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
