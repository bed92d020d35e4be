package journal

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

// eventValue is the log attribute value that carries an event to the journal.
type eventValue struct {
	event.Event
	routine bool // log it at debug level
}

// LogValue implements slog.LogValuer.
func (e eventValue) LogValue() slog.Value {
	attrs := []slog.Attr{slog.String("event", string(e.Kind)+" "+e.Action)}
	if e.Name != "" {
		attrs = append(attrs, slog.String("name", e.Name))
	}
	if e.ID != "" {
		attrs = append(attrs, slog.String("id", e.ID))
	}
	for _, k := range slices.Sorted(maps.Keys(e.Attributes)) {
		attrs = append(attrs, slog.String(k, e.Attributes[k]))
	}
	return slog.GroupValue(attrs...)
}

// Event returns an attribute that records a log entry as the event e. The event gets the entry's
// time, and node scope unless Scope is set.
func Event(e event.Event) slog.Attr { return slog.Any("", eventValue{Event: e}) }

// Routine is like Event for frequent events. It lowers the log entry to debug level.
func Routine(e event.Event) slog.Attr { return slog.Any("", eventValue{Event: e, routine: true}) }

// Handler returns a handler that records events in j regardless of the log level, coalesces
// repeated entries, and passes the rest to next.
func (j *Journal) Handler(next slog.Handler) slog.Handler {
	return handler{Handler: next, journal: j, failures: &lasting.Failures{}, repeats: &repeats{lines: map[string]*repeated{}}}
}

// FromLogger returns the journal that records a logger's events, or nil.
func FromLogger(log *slog.Logger) *Journal {
	h, _ := log.Handler().(handler)
	return h.journal
}

// handler implements slog.Handler.
type handler struct {
	slog.Handler
	journal   *Journal
	failures  *lasting.Failures
	repeats   *repeats
	keyPrefix string // the logger's attributes and groups, as part of the deduplication key
}

// Failures lets package lasting find the failures of all components that share a logger.
func (h handler) Failures() *lasting.Failures { return h.failures }

func (h handler) Enabled(ctx context.Context, l slog.Level) bool {
	return l >= slog.LevelInfo || h.Handler.Enabled(ctx, l)
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.Handler = h.Handler.WithAttrs(attrs)
	h.keyPrefix += slog.GroupValue(attrs...).String()
	return h
}

func (h handler) WithGroup(name string) slog.Handler {
	h.Handler = h.Handler.WithGroup(name)
	h.keyPrefix += name
	return h
}

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	e, isEvent := eventOf(r)
	mayCoalesce := !isEvent || mayFlood(e)
	if mayCoalesce && h.repeats.suppress(h, r) {
		return nil
	}
	return h.pass(ctx, r)
}

// mayFlood reports whether an external cause can trigger e repeatedly.
func mayFlood(e eventValue) bool { return e.Action == "refused" || e.Action == "repaired" }

// pass records the entry's event, if any, and passes the entry to the next handler.
func (h handler) pass(ctx context.Context, r slog.Record) error {
	if e, ok := eventOf(r); ok {
		e.Time = r.Time
		if e.Scope == "" {
			e.Scope = overlay.ScopeNode
		}
		h.journal.Add(e.Event)
		if e.routine {
			r.Level = slog.LevelDebug
		}
	}

	if !h.Handler.Enabled(ctx, r.Level) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

// eventOf returns the event that a log entry carries, if any.
func eventOf(r slog.Record) (e eventValue, ok bool) {
	r.Attrs(func(a slog.Attr) bool {
		e, ok = a.Value.Any().(eventValue)
		return !ok
	})
	return e, ok
}

// Refused logs that another host's credentials were rejected. A connection that presented none is
// logged only at debug level, because port scans are common.
func Refused(log *slog.Logger, from netip.Addr, err error) {
	if _, hasCredentials := errors.AsType[*overlay.Error](err); !hasCredentials {
		log.Debug("rejected a connection", "from", from, "err", err)
		return
	}

	log.Warn("rejected a request from another host", Event(event.Event{
		Kind:       event.Node,
		Action:     "refused",
		Attributes: map[string]string{"from": from.String(), "reason": err.Error()},
	}))
}
