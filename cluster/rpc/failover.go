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

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// hedgeDelay is how long to wait for a manager before also trying the next one. A hung manager
// keeps its connections open without responding.
const hedgeDelay = 200 * time.Millisecond

// Do sends a request to the managers and returns the first response that is not Unavailable. The
// caller must close its body. All attempts share one request ID, so a write is applied once. Any
// error has kind Unavailable.
func (c *Client) Do(ctx context.Context, method, path string, body []byte) (*http.Response, error) {
	timeout := c.Latency.Extend(RequestTimeout, RequestTrips) + extraTime(path, body)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	requestID := rand.Text()
	send := func(ctx context.Context, manager overlay.NodeID) (*http.Response, error) {
		return c.sendTo(ctx, manager, method, path, body, requestID)
	}

	var lastErr error
	for pause := minRetryDelay; ; pause = min(2*pause, maxRetryDelay) {
		resp, err := c.round(ctx, send)
		if resp != nil {
			c.lastAnswer.Store(new(AnswerOf(resp)))
			c.responded.Send()
			resp.Body = &cancelOnClose{ReadCloser: resp.Body, cancel: cancel}
			return resp, nil
		}

		lastErr = moreUseful(lastErr, err)
		select {
		case <-ctx.Done():
			cancel()
			return nil, unavailable(method, timeout, lastErr)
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
	var lastErr error
	var pending []*attempt // oldest first
	done := make(chan *attempt)
	startNext := time.NewTimer(0)
	defer startNext.Stop()

	untried := c.order()
	for len(untried) > 0 || len(pending) > 0 {
		select {
		case <-startNext.C:
			if len(untried) == 0 {
				continue
			}
			a := &attempt{manager: untried[0], begun: time.Now()}
			untried = untried[1:]
			pending = append(pending, a)
			startNext.Reset(c.delayFor(a.manager))

			var attemptCtx context.Context
			attemptCtx, a.cancel = context.WithCancel(ctx)
			go func() {
				a.resp, a.err = send(attemptCtx, a.manager)
				done <- a
			}()

		case a := <-done:
			pending = slices.DeleteFunc(pending, func(other *attempt) bool { return other == a })
			c.recordAttempt(a)
			if a.err == nil {
				c.prefer(a.manager)
				c.cancelAttempts(pending, a.begun, done)
				return a.resp, nil
			}

			a.cancel()
			lastErr = moreUseful(lastErr, a.err)
			startNext.Reset(0)
		}
	}
	return nil, lastErr
}

// cancelAttempts cancels the attempts that lost. Those that started after the winner had less time,
// so they are not counted as slow.
func (c *Client) cancelAttempts(pending []*attempt, winnerBegun time.Time, done <-chan *attempt) {
	for _, a := range pending {
		a.cancel()
	}

	for range pending {
		a := <-done
		if a.resp != nil {
			a.resp.Body.Close()
		}
		if a.begun.Before(winnerBegun) {
			c.recordAttempt(a)
		}
	}
}

// moreUseful returns the more informative error: the later one if it is a manager's response, and
// otherwise the earlier one.
func moreUseful(earlier, later error) error {
	if earlier == nil || isResponse(later) {
		return later
	}
	return earlier
}

// isResponse reports whether err is an error response from a manager.
func isResponse(err error) bool {
	_, ok := errors.AsType[*overlay.Error](err)
	return ok
}

// sendTo sends a request to one manager. An Unavailable response is returned as an error.
func (c *Client) sendTo(
	ctx context.Context, manager overlay.NodeID, method, path string, body []byte, requestID string,
) (*http.Response, error) {
	req, err := newRequest(ctx, manager, method, path, body)
	if err != nil {
		return nil, err
	}
	req.Header.Set(headerRequest, requestID)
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
func unavailable(method string, timeout time.Duration, cause error) error {
	if isResponse(cause) {
		return cause
	}

	hint := "check `heddle status`"
	if method == http.MethodGet {
		hint = "use --stale to show this node's cached copy"
	}
	if cause == nil {
		return overlay.Errorf(overlay.Unavailable, "no manager is known; %s", hint)
	}
	return overlay.Errorf(overlay.Unavailable,
		"no manager responded within %v (%w); %s", timeout.Truncate(100*time.Millisecond), cause, hint)
}
