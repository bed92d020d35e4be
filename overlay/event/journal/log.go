package journal

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

// told is an event on its way to the journal.
type told struct {
	event.Event
	quiet bool
}

// LogValue is what the line has beside its sentence.
func (t told) LogValue() slog.Value {
	attrs := []slog.Attr{slog.String("event", string(t.Kind)+" "+t.Action)}
	if t.Name != "" {
		attrs = append(attrs, slog.String("name", t.Name))
	}
	if t.ID != "" {
		attrs = append(attrs, slog.String("id", t.ID))
	}
	for _, k := range slices.Sorted(maps.Keys(t.Attributes)) {
		attrs = append(attrs, slog.String(k, t.Attributes[k]))
	}
	return slog.GroupValue(attrs...)
}

// Event has a line of the log written down as an event, too. Time is the line's, and Scope the
// node's unless it is set.
func Event(e event.Event) slog.Attr { return slog.Any("", told{Event: e}) }

// Common is Event for what happens all the time: the line is of level debug, whatever the logger
// was asked for.
func Common(e event.Event) slog.Attr { return slog.Any("", told{e, true}) }

// Handler has events among a log's lines written down, whatever the log's level is, counts lines
// that say the same again, and passes the others on.
func (j *Journal) Handler(next slog.Handler) slog.Handler {
	return handler{next, j, &repeats{lines: map[string]*repeated{}}, ""}
}

// Of is the journal that the events of a log are written down in, or nil.
func Of(log *slog.Logger) *Journal {
	h, _ := log.Handler().(handler)
	return h.journal
}

// handler implements slog.Handler.
type handler struct {
	slog.Handler
	journal *Journal
	repeats *repeats
	with    string // what tells its lines from those of others with the same words
}

func (h handler) Enabled(ctx context.Context, l slog.Level) bool {
	return l >= slog.LevelInfo || h.Handler.Enabled(ctx, l)
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.Handler = h.Handler.WithAttrs(attrs)
	h.with += slog.GroupValue(attrs...).String()
	return h
}

func (h handler) WithGroup(name string) slog.Handler {
	h.Handler = h.Handler.WithGroup(name)
	h.with += name
	return h
}

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	if e, is := eventOf(r); (!is || comesAgain(e)) && h.repeats.counts(h, r) {
		return nil
	}
	return h.pass(ctx, r)
}

// comesAgain says whether others can have an event happen again and again.
func comesAgain(e told) bool { return e.Action == "refused" || e.Action == "repaired" }

// pass writes an event down, and passes the line on.
func (h handler) pass(ctx context.Context, r slog.Record) error {
	if e, is := eventOf(r); is {
		e.Time = r.Time
		if e.Scope == "" {
			e.Scope = overlay.ScopeNode
		}
		h.journal.Add(e.Event)
		if e.quiet {
			r.Level = slog.LevelDebug
		}
	}
	if !h.Handler.Enabled(ctx, r.Level) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func eventOf(r slog.Record) (e told, is bool) {
	r.Attrs(func(a slog.Attr) bool {
		e, is = a.Value.Any().(told)
		return !is
	})
	return e, is
}

// Refused tells that another host was turned away for what it showed. Whoever shows nothing is no
// news: many look for open ports.
func Refused(log *slog.Logger, from netip.Addr, err error) {
	if _, shown := errors.AsType[*overlay.Error](err); !shown {
		log.Debug("a connection was refused", "from", from, "err", err)
		return
	}
	log.Warn("another host was refused", Event(event.Event{
		Kind: event.Node, Action: "refused",
		Attributes: map[string]string{"from": from.String(), "reason": err.Error()},
	}))
}
