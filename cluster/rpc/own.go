package rpc

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"

	"github.com/heddle-net/heddle/overlay"
)

// SetOwn gives the handler of the manager on this node, or takes it away with nil. While that one
// leads it is asked without a connection.
func (c *Client) SetOwn(h *Handler) { c.own.Store(h) }

// roundTrip has a manager answer a request that is no stream.
func (c *Client) roundTrip(manager overlay.NodeID, r *http.Request) (*http.Response, error) {
	if h := c.own.Load(); h != nil && manager == c.self {
		if _, leads := h.Backend.Leader(); leads {
			return h.answerOwn(r)
		}
	}
	return c.trans.RoundTrip(r)
}

// answerOwn answers this node as if it had come by a connection: the handler sees no values of the
// caller's context, and the caller outlasts a handler that hangs or panics.
func (h *Handler) answerOwn(r *http.Request) (*http.Response, error) {
	self := peer{h.Credentials.Subject(), true}
	ctx, cancel := context.WithCancel(context.WithValue(context.Background(), peerKey{}, self))
	defer cancel()
	w := &keptAnswer{header: http.Header{}, status: http.StatusOK}
	ended := make(chan any, 1)
	go func() {
		defer func() { ended <- recover() }()
		h.ServeHTTP(w, r.WithContext(ctx))
	}()
	select {
	case <-r.Context().Done():
		return nil, context.Cause(r.Context())
	case failure := <-ended:
		if failure != nil {
			return nil, fmt.Errorf("answer %s: %v", r.URL.Path, failure)
		}
	}
	return &http.Response{
		StatusCode: w.status, Status: http.StatusText(w.status), Header: w.header,
		Body: io.NopCloser(w), ContentLength: int64(w.Len()), Request: r,
	}, nil
}

// keptAnswer is an http.ResponseWriter in memory.
type keptAnswer struct {
	bytes.Buffer
	header http.Header
	status int
}

func (a *keptAnswer) Header() http.Header    { return a.header }
func (a *keptAnswer) WriteHeader(status int) { a.status = status }
