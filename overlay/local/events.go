package local

import (
	"context"
	"net/url"
	"strconv"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/event"
)

// Events returns a page of the cluster's events, or of this node's if r.Local is set.
func (c *Client) Events(ctx context.Context, r event.Request) (event.Page, error) {
	q := url.Values{}
	if !r.Since.IsZero() {
		q.Set("since", r.Since.Format(time.RFC3339Nano))
	}
	if r.After != "" {
		q.Set("after", r.After)
	}
	if r.Wait != 0 {
		q.Set("wait", r.Wait.String())
	}
	if r.Last != 0 {
		q.Set("last", strconv.Itoa(r.Last))
	}
	if r.Local {
		q.Set("local", "1")
	}
	return eventsCall.Ask(ctx, c.Client, calls.To{Query: q}, calls.None{})
}

func handleEvents(ctx context.Context, n Node, to calls.To, _ calls.None) (event.Page, error) {
	r, err := parseEventRequest(to)
	if err != nil {
		return event.Page{}, err
	}
	return n.Events(ctx, r)
}

// parseEventRequest decodes the query that Client.Events encodes.
func parseEventRequest(to calls.To) (r event.Request, err error) {
	r.After = to.Query.Get("after")
	r.Local = to.Flag("local")

	if since := to.Query.Get("since"); since != "" {
		if r.Since, err = time.Parse(time.RFC3339Nano, since); err != nil {
			return r, overlay.Errorf(overlay.Invalid,
				"invalid since %q: use a time such as 2006-01-02T15:04:05Z", since)
		}
	}

	if wait := to.Query.Get("wait"); wait != "" {
		if r.Wait, err = time.ParseDuration(wait); err != nil || r.Wait < 0 {
			return r, overlay.Errorf(overlay.Invalid,
				"invalid wait %q: use a duration such as 3s", wait)
		}
	}

	if last := to.Query.Get("last"); last != "" {
		if r.Last, err = strconv.Atoi(last); err != nil || r.Last < 0 {
			return r, overlay.Errorf(overlay.Invalid, "invalid last %q: use a number of events such as 100", last)
		}
	}
	return r, nil
}
