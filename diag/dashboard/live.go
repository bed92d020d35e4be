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

	mu       sync.Mutex
	snapshot Snapshot
	lists    lists
	at       time.Time     // when the snapshot arrived
	took     time.Duration // how long it took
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
func (c *snapshotCache) get(ctx context.Context) (lists, time.Duration, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if left := refreshInterval(c.took) - time.Since(c.at); left > 0 && c.lists != nil {
		return c.lists, left, nil
	}

	began := time.Now()
	snapshot, err := c.source.Snapshot(ctx)
	if err != nil {
		return nil, minRefresh, err
	}

	c.lists = listsOf(snapshot, c.snapshot)
	c.snapshot = snapshot
	c.at = time.Now()
	c.took = time.Since(began)
	return c.lists, refreshInterval(c.took), nil
}

// live streams the lists, and then their changes, as server-sent events (HTML, section 9.2).
type live struct{ cache snapshotCache }

func (l *live) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	stream := http.NewResponseController(w) // the response never ends, so clear its deadlines
	_ = errors.Join(stream.SetReadDeadline(time.Time{}), stream.SetWriteDeadline(time.Time{}))

	if err := sendEvent(w, "begin", nil); err != nil {
		return
	}
	sent := lists{}
	for {
		now, wait, err := l.cache.get(r.Context())
		var writeErr error
		if err != nil {
			writeErr = sendEvent(w, "trouble", err.Error())
		} else {
			writeErr = sendEvent(w, "changes", changes(sent, now)) // even if empty, as a heartbeat
			sent = now
		}
		writeErr = errors.Join(writeErr, stream.Flush())

		select {
		case <-r.Context().Done():
			return
		case <-time.After(wait):
		}
		if writeErr != nil {
			return
		}
	}
}

// sendEvent writes a server-sent event with data as JSON.
func sendEvent(w http.ResponseWriter, name string, data any) error {
	b, err := json.Marshal(data)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(w, "event: %s\ndata: %s\n\n", name, b)
	return err
}
