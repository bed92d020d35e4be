package rpc

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
)

// hedgeDelay is how long to wait for a manager before also trying the next one. A hung manager
// keeps its connections open without responding.
const hedgeDelay = 200 * time.Millisecond

// Do sends a request to the managers and returns the first response that is not Unavailable. The
// caller must close its body. All attempts share one request ID, so a write is applied once. Any
// error has kind Unavailable.
func (c *Client) Do(ctx context.Context, method, path string, body []byte) (*http.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	id := rand.Text()
	send := func(ctx context.Context, manager overlay.NodeID) (*http.Response, error) {
		return c.sendTo(ctx, manager, method, path, body, id)
	}
	var last error
	for pause := minRetryDelay; ; pause = min(2*pause, maxRetryDelay) {
		resp, err := c.round(ctx, send)
		if resp != nil {
			resp.Body = &cancelOnClose{resp.Body, cancel}
			return resp, nil
		}
		last = moreUseful(last, err)
		select {
		case <-ctx.Done():
			cancel()
			return nil, unavailable(method, last)
		case <-time.After(pause):
		}
	}
}

// cancelOnClose cancels a request's context when its body is closed.
type cancelOnClose struct {
	io.ReadCloser
	cancel context.CancelFunc
}

func (c *cancelOnClose) Close() error {
	defer c.cancel()
	return c.ReadCloser.Close()
}

// attempt is a request to one manager.
type attempt struct {
	manager overlay.NodeID
	begun   time.Time
	cancel  context.CancelFunc
	resp    *http.Response
	err     error
}

// round tries the managers in order, starting the next attempt as soon as one fails or is slow. The
// first response wins and cancels the others.
func (c *Client) round(
	ctx context.Context, send func(context.Context, overlay.NodeID) (*http.Response, error),
) (*http.Response, error) {
	var last error
	var pending []*attempt // oldest first
	done := make(chan *attempt)
	next := time.NewTimer(0)
	defer next.Stop()
	for rest := c.order(); len(rest)+len(pending) > 0; {
		select {
		case <-next.C:
			if len(rest) == 0 {
				continue
			}
			t := &attempt{manager: rest[0], begun: time.Now()}
			rest, pending = rest[1:], append(pending, t)
			next.Reset(c.delayFor(t.manager))
			var own context.Context
			own, t.cancel = context.WithCancel(ctx)
			go func() {
				t.resp, t.err = send(own, t.manager)
				done <- t
			}()
		case t := <-done:
			pending = slices.DeleteFunc(pending, func(o *attempt) bool { return o == t })
			c.recordAttempt(t)
			if t.err == nil {
				c.prefer(t.manager)
				c.cancelAttempts(pending, t.begun, done)
				return t.resp, nil
			}
			t.cancel()
			last = moreUseful(last, t.err)
			next.Reset(0)
		}
	}
	return nil, last
}

// cancelAttempts cancels the attempts that lost. Those that started after the winner had less time,
// so they are not counted as slow.
func (c *Client) cancelAttempts(pending []*attempt, begun time.Time, done <-chan *attempt) {
	for _, t := range pending {
		t.cancel()
	}
	for range pending {
		t := <-done
		if t.resp != nil {
			t.resp.Body.Close()
		}
		if t.begun.Before(begun) {
			c.recordAttempt(t)
		}
	}
}

// moreUseful returns the more informative error: b if it is a manager's response, and otherwise the
// earlier one.
func moreUseful(a, b error) error {
	if a == nil || isResponse(b) {
		return b
	}
	return a
}

// isResponse reports whether err is an error response from a manager.
func isResponse(err error) bool {
	_, ok := errors.AsType[*overlay.Error](err)
	return ok
}

// sendTo sends a request to one manager. An Unavailable response is returned as an error.
func (c *Client) sendTo(
	ctx context.Context, manager overlay.NodeID, method, path string, body []byte, id string,
) (*http.Response, error) {
	req, err := newRequest(ctx, manager, method, path, body)
	if err != nil {
		return nil, err
	}
	req.Header.Set(headerRequest, id)
	sendUser(req)
	resp, err := c.roundTrip(manager, req)
	if err != nil {
		return nil, fmt.Errorf("manager %s: %w", manager.Short(), err)
	}
	if resp.StatusCode == http.StatusServiceUnavailable {
		defer resp.Body.Close()
		return nil, httpjson.Decode(resp, nil)
	}
	return resp, nil
}

// unavailable returns the error for a request that no manager could serve, with a hint.
func unavailable(method string, cause error) error {
	hint := "check `heddle status`"
	if method == http.MethodGet {
		hint = "use --stale to show this node's cached copy"
	}
	if isResponse(cause) {
		return cause
	}
	if cause == nil {
		return overlay.Errorf(overlay.Unavailable, "no manager is known; %s", hint)
	}
	return overlay.Errorf(overlay.Unavailable,
		"no manager responded within %v (%w); %s", RequestTimeout, cause, hint)
}
