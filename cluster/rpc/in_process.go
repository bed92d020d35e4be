package rpc

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"

	"github.com/heddle-net/heddle/overlay"
)

// SetOwn sets the handler of this node's manager, or clears it if h is nil. While that manager is
// the leader, requests to it are served in-process.
func (c *Client) SetOwn(h *Handler) { c.ownHandler.Store(h) }

// roundTrip sends a non-streaming request to a manager.
func (c *Client) roundTrip(manager overlay.NodeID, r *http.Request) (*http.Response, error) {
	if h := c.ownHandler.Load(); h != nil && manager == c.self {
		if _, isLeader := h.Backend.Leader(); isLeader {
			return h.serveInProcess(r)
		}
	}
	return c.transport.RoundTrip(r)
}

// serveInProcess serves a request as if it had arrived on a connection: the handler sees none of
// the caller's context values, and the caller survives a handler that hangs or panics.
func (h *Handler) serveInProcess(r *http.Request) (*http.Response, error) {
	self := peer{Subject: h.Credentials.Subject(), authenticated: true}
	ctx, cancel := context.WithCancel(context.WithValue(context.Background(), peerKey{}, self))
	defer cancel()

	w := &responseBuffer{header: http.Header{}, status: http.StatusOK}
	ended := make(chan any, 1)
	go func() {
		defer func() { ended <- recover() }()
		h.ServeHTTP(w, r.WithContext(ctx))
	}()
	select {
	case <-r.Context().Done():
		return nil, context.Cause(r.Context())
	case panicked := <-ended:
		if panicked != nil {
			return nil, fmt.Errorf("handler for %s panicked: %v", r.URL.Path, panicked)
		}
	}

	return &http.Response{
		StatusCode:    w.status,
		Status:        http.StatusText(w.status),
		Header:        w.header,
		Body:          io.NopCloser(w),
		ContentLength: int64(w.Len()),
		Request:       r,
	}, nil
}

// responseBuffer is an in-memory http.ResponseWriter.
type responseBuffer struct {
	bytes.Buffer
	header http.Header
	status int
}

func (w *responseBuffer) Header() http.Header    { return w.header }
func (w *responseBuffer) WriteHeader(status int) { w.status = status }
