package httpjson

import (
	"context"
	"encoding/json"
	"net/http"
	"sync"

	"github.com/heddle-net/heddle/overlay"
)

// event is one line of a streamed response. A stream has any number of progress messages, then one
// result or error.
type event struct {
	Waiting string          `json:"waiting,omitempty"`
	Result  json.RawMessage `json:"result,omitempty"`
	Error   *overlay.Error  `json:"error,omitempty"`
}

type progressKey struct{}

// WithProgress returns a context in which Waiting calls report.
func WithProgress(ctx context.Context, report func(string)) context.Context {
	return context.WithValue(ctx, progressKey{}, report)
}

// Waiting reports what an operation is waiting for to the callback set by WithProgress, if any.
func Waiting(ctx context.Context, what string) {
	if report, ok := ctx.Value(progressKey{}).(func(string)); ok {
		report(what)
	}
}

// Stream runs a long operation and streams its progress, then its result or error, as lines of
// JSON. The status code is always 200.
func Stream(w http.ResponseWriter, r *http.Request, op func(ctx context.Context) (any, error)) {
	w.Header().Set("Content-Type", "application/x-ndjson")

	var mu sync.Mutex // op may report progress from several goroutines
	enc := json.NewEncoder(w)
	send := func(e event) {
		mu.Lock()
		defer mu.Unlock()
		_ = enc.Encode(e)
		if flusher, ok := w.(http.Flusher); ok {
			flusher.Flush()
		}
	}

	result, err := op(WithProgress(r.Context(), func(what string) { send(event{Waiting: what}) }))
	if err != nil {
		send(event{Error: toError(err)})
		return
	}
	encoded, err := json.Marshal(result)
	if err != nil {
		send(event{Error: toError(err)})
		return
	}
	send(event{Result: encoded})
}

// ReadStream reads a response written by Stream. It calls waiting for each progress message and
// decodes the result into v.
func ReadStream(resp *http.Response, waiting func(string), v any) error {
	if resp.StatusCode >= 300 {
		return decodeError(resp)
	}

	dec := json.NewDecoder(resp.Body)
	for {
		var e event
		if err := dec.Decode(&e); err != nil {
			return overlay.Errorf(overlay.Unavailable,
				"lost the connection to the daemon during the response: %w; check the daemon's log", err)
		}
		if e.Error != nil {
			return e.Error
		}
		if e.Waiting != "" {
			if waiting != nil {
				waiting(e.Waiting)
			}
			continue
		}

		if v == nil || len(e.Result) == 0 {
			return nil
		}
		return json.Unmarshal(e.Result, v)
	}
}
