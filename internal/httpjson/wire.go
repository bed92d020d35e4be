// Package httpjson reads and writes heddle's JSON messages over HTTP, with limits, and maps
// error kinds to status codes. The node's local API and the managers' API share it.
package httpjson

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"sync"

	"github.com/heddle-net/heddle/overlay"
)

// Body size limits, in bytes.
const (
	MaxBody  = 1 << 20
	MaxState = 64 * MaxBody // for bodies that contain the whole cluster state
)

var status = map[overlay.Kind]int{
	overlay.Invalid:     http.StatusBadRequest,
	overlay.NotFound:    http.StatusNotFound,
	overlay.Exists:      http.StatusConflict,
	overlay.InUse:       http.StatusConflict,
	overlay.Denied:      http.StatusForbidden,
	overlay.Exhausted:   http.StatusInsufficientStorage,
	overlay.Unavailable: http.StatusServiceUnavailable,
	overlay.NotMember:   http.StatusPreconditionFailed,
	overlay.Unsupported: http.StatusNotImplemented,
	overlay.Unread:      http.StatusHTTPVersionNotSupported,
	overlay.Internal:    http.StatusInternalServerError,
}

// Body reads a request body of at most MaxBody bytes.
func Body(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	return BodyWithin(MaxBody, w, r)
}

// BodyWithin reads a request body of at most limit bytes.
func BodyWithin(limit int64, w http.ResponseWriter, r *http.Request) ([]byte, error) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		err = overlay.Errorf(overlay.Invalid, "request body exceeds %d bytes", limit)
	}
	return body, err
}

// Read decodes a request body. Unknown fields are an error, so that misspellings are not silently
// ignored.
func Read(body []byte, v any) error {
	d := json.NewDecoder(bytes.NewReader(body))
	d.DisallowUnknownFields()
	if err := d.Decode(v); err != nil {
		return overlay.Errorf(overlay.Invalid, "invalid request body: %v", err)
	}
	return nil
}

// Write writes v as the JSON response, or err if it is not nil.
func Write(w http.ResponseWriter, v any, err error) {
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		e := toError(err)
		w.WriteHeader(status[e.Kind])
		_ = json.NewEncoder(w).Encode(e)
		return
	}
	_ = json.NewEncoder(w).Encode(v)
}

// toError converts err to its wire form. An error without a kind is a bug, and is sent as Internal.
func toError(err error) *overlay.Error {
	e := &overlay.Error{Kind: overlay.KindOf(err), Msg: err.Error()}
	if _, ok := status[e.Kind]; !ok {
		e.Kind = overlay.Internal
	}
	return e
}

// Bound limits a response body to MaxBody bytes. Use it for responses from untrusted nodes; cluster
// state from managers can be larger.
func Bound(resp *http.Response) { resp.Body = http.MaxBytesReader(nil, resp.Body, MaxBody) }

// Decode decodes a response into v, which may be nil, or returns the error that it carries.
func Decode(resp *http.Response, v any) error {
	if resp.StatusCode >= 300 {
		b, _ := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
		e := &overlay.Error{}
		if json.Unmarshal(b, e) != nil || e.Msg == "" {
			return overlay.Errorf(overlay.Internal,
				"unexpected response %s: %s", resp.Status, bytes.TrimSpace(b))
		}
		return e
	}
	b, err := io.ReadAll(resp.Body) // read it all, so that the connection can be reused
	if v == nil {
		return nil
	}
	if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return overlay.Errorf(overlay.Exhausted, "response body exceeds %d bytes", tooLarge.Limit)
	}
	if err != nil {
		return overlay.Errorf(overlay.Unavailable, "failed to read the response: %w", err)
	}
	if err := json.Unmarshal(b, v); err != nil {
		return overlay.Errorf(overlay.Internal, "failed to decode the response: %w", err)
	}
	return nil
}

// event is one line of a streamed response. A stream has any number of progress messages, then one
// result or error.
type event struct {
	Waiting string          `json:"waiting,omitempty"`
	Result  json.RawMessage `json:"result,omitempty"`
	Error   *overlay.Error  `json:"error,omitempty"`
}

type progressKey struct{}

// WithProgress returns a context in which Waiting calls p.
func WithProgress(ctx context.Context, p func(string)) context.Context {
	return context.WithValue(ctx, progressKey{}, p)
}

// Waiting reports what an operation is waiting for to the callback set by WithProgress, if any.
func Waiting(ctx context.Context, what string) {
	if p, ok := ctx.Value(progressKey{}).(func(string)); ok {
		p(what)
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
		if f, ok := w.(http.Flusher); ok {
			f.Flush()
		}
	}
	v, err := op(WithProgress(r.Context(), func(s string) { send(event{Waiting: s}) }))
	if err != nil {
		send(event{Error: toError(err)})
		return
	}
	b, err := json.Marshal(v)
	if err != nil {
		send(event{Error: toError(err)})
		return
	}
	send(event{Result: b})
}

// ReadStream reads a response written by Stream. It calls waiting for each progress message and
// decodes the result into v.
func ReadStream(resp *http.Response, waiting func(string), v any) error {
	if resp.StatusCode >= 300 {
		return Decode(resp, nil)
	}
	d := json.NewDecoder(resp.Body)
	for {
		var e event
		switch err := d.Decode(&e); {
		case err != nil:
			return overlay.Errorf(overlay.Unavailable,
				"lost the connection to the daemon during the response: %w; check the daemon's log", err)
		case e.Error != nil:
			return e.Error
		case e.Waiting != "":
			if waiting != nil {
				waiting(e.Waiting)
			}
		case v == nil || len(e.Result) == 0:
			return nil
		default:
			return json.Unmarshal(e.Result, v)
		}
	}
}
