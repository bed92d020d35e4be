package rpc

import (
	"context"
	"net/http"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/hook"
)

// HookReporter is a Backend that runs hooks.
type HookReporter interface {
	HookReports(context.Context) (hook.Reports, error)
}

var hookReports = calls.On(calls.Member, calls.Fresh, "GET /v1/self/hooks", // older managers lack it
	"Returns the state of the hooks, and whether they have announced the node.", calls.List(HookReporter.HookReports))

// HookReports returns the leader's state of the hooks, as it concerns this node.
func (c *Client) HookReports(ctx context.Context) (hook.Reports, error) {
	reports, err := hookReports.Ask(ctx, c.callClient(), calls.To{}, calls.None{})
	switch overlay.KindOf(err) {
	case overlay.NotFound:
		if reports, ok := c.hookReportsFromAny(ctx); ok {
			return reports, nil
		}
		return nil, overlay.Errorf(overlay.Unsupported, "a manager runs an older version of heddle that has no hooks; upgrade the managers")
	case overlay.Unavailable: // its own text suggests --stale
		return nil, overlay.Errorf(overlay.Unavailable, "cannot ask the Raft leader which nodes serve; check `heddle status`")
	}
	return reports, err
}

// hookReportsFromAny asks the managers in turn, because an older follower does not forward the request.
func (c *Client) hookReportsFromAny(ctx context.Context) (hook.Reports, bool) {
	ctx, cancel := context.WithTimeout(ctx, c.Latency.Extend(RequestTimeout, RequestTrips))
	defer cancel()
	for _, id := range c.order() {
		send := func(ctx context.Context, method, path string, body []byte) (*http.Response, error) {
			return c.sendTo(ctx, id, method, path, body, "")
		}
		if reports, err := hookReports.Ask(ctx, calls.Client{Send: send}, calls.To{}, calls.None{}); err == nil {
			c.prefer(id)
			return reports, true
		}
	}
	return nil, false
}
