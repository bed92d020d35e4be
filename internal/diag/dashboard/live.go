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

// latest is the last picture, which all browsers share.
type latest struct {
	source Source

	mu    sync.Mutex
	seen  Picture
	lists lists
	at    time.Time     // when it was there
	took  time.Duration // to get it
}

// How often the cluster is looked at: seldom where that takes long.
const (
	refresh = 2 * time.Second
	seldom  = 10 * time.Second
	share   = 20 // a twentieth of the time is spent looking
)

// pause is how long a picture stands that took some time.
func pause(took time.Duration) time.Duration { return min(max(refresh, share*took), seldom) }

// get is the lists now, and how long they stand.
func (l *latest) get(ctx context.Context) (lists, time.Duration, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if left := pause(l.took) - time.Since(l.at); left > 0 && l.lists != nil {
		return l.lists, left, nil
	}
	began := time.Now()
	p, err := l.source.Picture(ctx)
	if err != nil {
		return nil, refresh, err
	}
	l.lists = listsOf(p, l.seen)
	l.seen, l.at, l.took = p, time.Now(), time.Since(began)
	return l.lists, pause(l.took), nil
}

// live sends the lists to a browser, and then what changes, as server-sent events (HTML, section
// 9.2).
type live struct{ now latest }

func (l *live) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	stream := http.NewResponseController(w) // this answer has no end that could be timed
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
			err = send("changes", changes(had, now)) // also when there are none: the node answers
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
