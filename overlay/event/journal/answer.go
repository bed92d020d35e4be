package journal

import (
	"context"
	"slices"

	"github.com/heddle-net/heddle/overlay/event"
)

// Answer returns the page of events that r requests.
func (j *Journal) Answer(
	ctx context.Context, r event.Request,
) (out event.Page, err error) {
	var at Position
	switch {
	case r.After != "":
		if at, err = ParsePosition(r.After); err != nil {
			return out, err
		}
	case r.Last > 0:
		at = j.newest(r.Last)
	}
	out.Began = j.began
	ctx, cancel := context.WithTimeout(ctx, min(r.Wait, event.MaxWait))
	defer cancel()
	for {
		events, next, lost := j.Read(ctx, at)
		at = next
		out.Next, out.Lost = at.String(), out.Lost+lost
		out.Events = slices.DeleteFunc(events, func(e event.Event) bool {
			return r.After == "" && e.Time.Before(r.Since)
		})
		if len(out.Events) > 0 || len(events) == 0 {
			return out, nil
		}
	}
}
