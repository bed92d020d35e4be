// Package httpjson reads and writes heddle's JSON messages over HTTP, with limits, and maps
// error kinds to status codes. The node's local API and the managers' API share it.
package httpjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"

	"github.com/heddle-net/heddle/overlay"
)

// Body size limits, in bytes.
const (
	MaxBody  = 1 << 20
	MaxState = 64 * MaxBody // for bodies that contain the whole cluster state
)

// maxErrorBody is how much of an error response is read, in bytes.
const maxErrorBody = 64 << 10

var statusByKind = map[overlay.Kind]int{
	overlay.Invalid:     http.StatusBadRequest,
	overlay.NotFound:    http.StatusNotFound,
	overlay.Exists:      http.StatusConflict,
	overlay.InUse:       http.StatusConflict,
	overlay.Conflict:    http.StatusConflict,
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
	dec := json.NewDecoder(bytes.NewReader(body))
	dec.DisallowUnknownFields()
	if err := dec.Decode(v); err != nil {
		return overlay.Errorf(overlay.Invalid, "invalid request body: %v", err)
	}
	return nil
}

// Write writes v as the JSON response, or err if it is not nil.
func Write(w http.ResponseWriter, v any, err error) {
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		reply := toError(err)
		w.WriteHeader(statusByKind[reply.Kind])
		_ = json.NewEncoder(w).Encode(reply)
		return
	}
	_ = json.NewEncoder(w).Encode(v)
}

// toError converts err to its wire form. An error without a kind is a bug, and is sent as Internal.
func toError(err error) *overlay.Error {
	reply := &overlay.Error{Kind: overlay.KindOf(err), Msg: err.Error(), Code: overlay.CodeOf(err)}
	if _, ok := statusByKind[reply.Kind]; !ok {
		reply.Kind = overlay.Internal
	}
	return reply
}

// LimitResponse limits a response body to MaxBody bytes. Use it for responses from untrusted nodes; cluster
// state from managers can be larger.
func LimitResponse(resp *http.Response) { resp.Body = http.MaxBytesReader(nil, resp.Body, MaxBody) }

// Decode decodes a response into v, which may be nil, or returns the error that it carries.
func Decode(resp *http.Response, v any) error {
	if resp.StatusCode >= 300 {
		return decodeError(resp)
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

// decodeError returns the error that a failed response carries.
func decodeError(resp *http.Response) error {
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxErrorBody))
	reply := &overlay.Error{}
	if err := json.Unmarshal(body, reply); err != nil || reply.Msg == "" {
		return overlay.Errorf(overlay.Internal, "unexpected response %s: %s", resp.Status, bytes.TrimSpace(body))
	}
	return reply
}
