package journal

import (
	"context"
	"slices"

	"github.com/heddle-net/heddle/overlay/event"
)

// Answer returns the page of events that r requests.
func (j *Journal) Answer(ctx context.Context, r event.Request) (event.Page, error) {
	return j.answer(ctx, r, j.newest)
}

// AnswerGatherer is like Answer, but r.Last does not limit the audit events.
func (j *Journal) AnswerGatherer(ctx context.Context, r event.Request) (event.Page, error) {
	return j.answer(ctx, r, j.newestWithAudit)
}

func (j *Journal) answer(
	ctx context.Context, r event.Request, newest func(last int) Position,
) (page event.Page, err error) {
	var pos Position
	switch {
	case r.After != "":
		if pos, err = ParsePosition(r.After); err != nil {
			return page, err
		}
	case r.Last > 0:
		pos = newest(r.Last)
	}

	ctx, cancel := context.WithTimeout(ctx, min(r.Wait, event.MaxWait))
	defer cancel()

	// Skip batches that are entirely before r.Since.
	page.Began = j.began
	isTooOld := func(e event.Event) bool { return r.After == "" && e.Time.Before(r.Since) }
	for {
		batch, next, lost := j.Read(ctx, pos)
		pos = next
		page.Next = pos.String()
		page.Lost += lost
		page.Events = slices.DeleteFunc(batch, isTooOld)
		if len(page.Events) > 0 || len(batch) == 0 {
			return page, nil
		}
	}
}
