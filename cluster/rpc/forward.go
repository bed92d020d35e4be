package rpc

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"sync"

	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// forward sends a request to the leader on the caller's behalf, and aborts if the leader changes.
// An Unavailable response is returned as an error.
func (h *Handler) forward(
	ctx context.Context, leader overlay.NodeID, c call,
) (*http.Response, error) {
	ctx, cancel := context.WithCancel(ctx)
	stop := h.onLeaderChange(leader, cancel)
	resp, err := h.sendToLeader(ctx, leader, c)
	stop()

	// If the leader changed just now, the response body would never arrive.
	if err == nil && ctx.Err() != nil {
		resp.Body.Close()
		err = overlay.Errorf(overlay.Unavailable, "manager %s is no longer the leader", leader.Short())
	}
	if err != nil {
		cancel()
		return nil, err
	}

	resp.Body = &cancelOnClose{ReadCloser: resp.Body, cancel: cancel}
	return resp, nil
}

// onLeaderChange calls f if leader stops being the leader before stop is called. stop waits for f.
func (h *Handler) onLeaderChange(leader overlay.NodeID, f func()) (stop func()) {
	done := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		for {
			changed := h.Backend.LeaderChanged()
			if current, _ := h.Backend.Leader(); current != leader {
				f()
				return
			}
			select {
			case <-changed:
			case <-done:
				return
			}
		}
	})

	return func() {
		close(done)
		watching.Wait()
	}
}

// sendToLeader sends a caller's request to the leader.
func (h *Handler) sendToLeader(ctx context.Context, leader overlay.NodeID, c call) (*http.Response, error) {
	req, err := newRequest(ctx, leader, c.Method, c.URL.RequestURI(), c.body)
	if err != nil {
		return nil, err
	}
	req.Header.Set(headerFor, fmt.Sprintf("%s %s", cmp.Or(c.caller.Node, joinerID), c.caller.Role))
	if id := c.Header.Get(headerRequest); id != "" {
		req.Header.Set(headerRequest, id)
	}
	forwardUser(req, c.Request)

	if err := failpoint.At("forward/ask"); err != nil {
		return nil, err
	}
	resp, err := h.leaderTransport.RoundTrip(req)
	if err != nil {
		return nil, overlay.Errorf(overlay.Unavailable, "failed to forward request to the leader: %w", err)
	}
	if err := failpoint.At("forward/answered"); err != nil {
		resp.Body.Close()
		return nil, err
	}

	if resp.StatusCode == http.StatusServiceUnavailable {
		defer resp.Body.Close()
		return nil, httpjson.Decode(resp, nil)
	}
	return resp, nil
}

// copyResponse sends the leader's response to the caller.
func copyResponse(w http.ResponseWriter, resp *http.Response) {
	defer resp.Body.Close()
	w.Header().Set("Content-Type", resp.Header.Get("Content-Type"))
	w.Header().Set(headerRevision, resp.Header.Get(headerRevision))
	w.WriteHeader(resp.StatusCode)
	_, _ = io.Copy(w, resp.Body)
}
