package local

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strconv"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/problem"
)

// A daemon below overlay.MinLevel drops the fields that it does not know, so it must be refused before it
// makes a change. The client therefore begins each path with the level that it needs, as Docker's does with
// its API version. A daemon that lacks the level finds no route, and the check costs no round trip.

const (
	// levelHeader is in each response to a path with a level, and tells a missing object from a missing level.
	levelHeader = "Heddle-Level"

	// maxUnreadBody is the size of a request that a daemon discards without closing the connection.
	maxUnreadBody = 128 << 10
)

func levelPrefix(level int) string { return "/level/" + strconv.Itoa(level) }

// serveLevels makes mux also serve its routes under each level that this build supports.
func serveLevels(mux *http.ServeMux) {
	for level := overlay.MinLevel; level <= overlay.Level; level++ {
		routes := http.StripPrefix(levelPrefix(level), mux)
		mux.HandleFunc(levelPrefix(level)+"/v1/", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set(levelHeader, strconv.Itoa(overlay.Level))
			routes.ServeHTTP(w, r)
		})
	}
}

// upgradeRoutes work with a daemon of any level, because its upgrade begins with them.
var upgradeRoutes = []string{"GET /v1/backup", "GET /v1/nodes"}

// send sends a request, unless the daemon is too old for it.
func (c *Client) send(ctx context.Context, method, target string, body []byte) (*http.Response, error) {
	if c.omitsLevel.Load() {
		return c.request(ctx, method, target, body)
	}

	if len(body) <= maxUnreadBody {
		resp, err := c.request(ctx, method, levelPrefix(overlay.MinLevel)+target, body)
		if err != nil || resp.StatusCode != http.StatusNotFound || resp.Header.Get(levelHeader) != "" {
			return resp, err
		}
		discard(resp)
	}

	switch err := c.probeLevel(ctx); {
	case err == nil:
		c.omitsLevel.Store(true)
	case !overlay.HasCode(err, overlay.CodeTooOld) || !slices.Contains(upgradeRoutes, method+" "+target):
		return nil, err
	case c.Warn != nil:
		c.Warn([]string{err.Error()})
	}
	return c.request(ctx, method, target, body)
}

// probeLevel returns an error if the daemon is too old. Release 3a4258f3 has feature level 13, but serves no
// path with a level. It does have a route that lower levels lack, in or outside a cluster, and rejects an empty
// request there without any work.
func (c *Client) probeLevel(ctx context.Context) error {
	resp, err := c.request(ctx, exposedPortsCall.Method, exposedPortsCall.Path, nil)
	if err != nil {
		return err
	}
	discard(resp)
	if resp.StatusCode == http.StatusNotFound {
		return overlay.TooOld("the heddle daemon")
	}
	return nil
}

// discard reads a response to its end, so that its connection is reused.
func discard(resp *http.Response) {
	_, _ = io.Copy(io.Discard, resp.Body)
	resp.Body.Close()
}

// statusOfOldDaemon returns the status of a daemon that is too old, with that as its first problem.
func (c *Client) statusOfOldDaemon(ctx context.Context, refusal error) (overlay.Status, error) {
	s, err := statusCall.Ask(ctx, calls.Client{Send: c.request}, calls.To{}, calls.None{})
	if err != nil {
		return s, err
	}

	p := problem.New(problem.UpgradeRequired, problem.Subject{}, "the daemon (heddle %s) is too old for this client", s.Version).
		As(problem.Outage).Fix(overlay.UpgradeAdvice)
	s.ProblemList = slices.Insert(s.ProblemList, 0, p)
	s.Problems = slices.Insert(s.Problems, 0, p.String())
	return s, refusal
}
