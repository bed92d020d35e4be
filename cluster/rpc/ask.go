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

// slow is how long a manager may take before the next one is asked, too: one that hangs keeps its
// connections open and says nothing.
const slow = 200 * time.Millisecond

// Do sends a request to the managers and returns the first answer that is not "unavailable",
// which the caller closes. All tries carry one request ID, so that a write happens once. An
// error has kind Unavailable.
func (c *Client) Do(ctx context.Context, method, path string, body []byte) (*http.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, Patience)
	id := rand.Text()
	ask := func(ctx context.Context, manager overlay.NodeID) (*http.Response, error) {
		return c.one(ctx, manager, method, path, body, id)
	}
	var last error
	for pause := pauseMin; ; pause = min(2*pause, pauseMax) {
		resp, err := c.round(ctx, ask)
		if resp != nil {
			resp.Body = &closing{resp.Body, cancel}
			return resp, nil
		}
		last = weightier(last, err)
		select {
		case <-ctx.Done():
			cancel()
			return nil, unavailable(method, last)
		case <-time.After(pause):
		}
	}
}

// closing ends a request's context with its body.
type closing struct {
	io.ReadCloser
	cancel context.CancelFunc
}

func (c *closing) Close() error {
	defer c.cancel()
	return c.ReadCloser.Close()
}

// try is a request to one manager.
type try struct {
	manager overlay.NodeID
	begun   time.Time
	cancel  context.CancelFunc
	resp    *http.Response
	err     error
}

// round asks the managers one after the other, the next as soon as one has failed or is slow. The
// first answer counts, and ends the other tries.
func (c *Client) round(
	ctx context.Context, ask func(context.Context, overlay.NodeID) (*http.Response, error),
) (*http.Response, error) {
	var last error
	var open []*try // in the order of their beginning
	done := make(chan *try)
	next := time.NewTimer(0)
	defer next.Stop()
	for rest := c.order(); len(rest)+len(open) > 0; {
		select {
		case <-next.C:
			if len(rest) == 0 {
				continue
			}
			t := &try{manager: rest[0], begun: time.Now()}
			rest, open = rest[1:], append(open, t)
			next.Reset(c.patience(t.manager))
			var own context.Context
			own, t.cancel = context.WithCancel(ctx)
			go func() {
				t.resp, t.err = ask(own, t.manager)
				done <- t
			}()
		case t := <-done:
			open = slices.DeleteFunc(open, func(o *try) bool { return o == t })
			c.learn(t)
			if t.err == nil {
				c.prefer(t.manager)
				c.giveUp(open, t.begun, done)
				return t.resp, nil
			}
			t.cancel()
			last = weightier(last, t.err)
			next.Reset(0)
		}
	}
	return nil, last
}

// giveUp ends the tries that an answer has overtaken. Those that were begun after the one that was
// answered had less time than it: nothing is learned of them.
func (c *Client) giveUp(open []*try, begun time.Time, done <-chan *try) {
	for _, t := range open {
		t.cancel()
	}
	for range open {
		t := <-done
		if t.resp != nil {
			t.resp.Body.Close()
		}
		if t.begun.Before(begun) {
			c.learn(t)
		}
	}
}

// weightier is the error that tells a reader more: a manager's answer, else what came first.
func weightier(a, b error) error {
	if a == nil || answered(b) {
		return b
	}
	return a
}

// answered says whether an error is a manager's answer.
func answered(err error) bool {
	_, ok := errors.AsType[*overlay.Error](err)
	return ok
}

// one asks one manager. An answer of kind Unavailable is an error.
func (c *Client) one(
	ctx context.Context, manager overlay.NodeID, method, path string, body []byte, id string,
) (*http.Response, error) {
	req, err := newRequest(ctx, manager, method, path, body)
	if err != nil {
		return nil, err
	}
	req.Header.Set(headerRequest, id)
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

// unavailable says that no manager could answer, and what a reader can do about it.
func unavailable(method string, cause error) error {
	hint := "see `heddle status`"
	if method == http.MethodGet {
		hint = "--stale shows this node's copy"
	}
	if answered(cause) {
		return cause
	}
	if cause == nil {
		return overlay.Errorf(overlay.Unavailable, "no manager is known; %s", hint)
	}
	return overlay.Errorf(overlay.Unavailable,
		"no manager could answer within %v (%w); %s", Patience, cause, hint)
}
