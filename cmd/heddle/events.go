package main

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/duration"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/terms"
)

// eventFilters holds the filters of events. The node and network filters match events about that
// object as well as events that happened on or in it.
var eventFilters = list[event.Event]{filters: map[string]matcher[event.Event]{
	"kind": func(e event.Event, v string) bool { return string(e.Kind) == v || isAction(e.Action, v) },
	"name": nameOrID(func(e event.Event) (id, name string) { return e.ID, e.Name }),
	"node": func(e event.Event, v string) bool {
		namesNode := e.Kind == event.Node || e.Kind == event.Leader
		return e.Node == v || e.Attributes["node"] == v || (namesNode && isAbout(e, v))
	},
	"user": func(e event.Event, v string) bool {
		return v != "" && (e.Attributes["user"] == v || e.Attributes["login"] == v)
	},
	"network": func(e event.Event, v string) bool {
		return e.Attributes["network"] == v || (e.Kind == event.Network && isAbout(e, v))
	},
}}

// isAction reports whether name is an event's action, either as it is printed or as in JSON.
func isAction(action, name string) bool {
	return name == action || name == terms.EventAction.Text(action)
}

// isAbout reports whether ref is the name, or a prefix of the ID, of an event's object.
func isAbout(e event.Event, ref string) bool {
	return e.Name == ref || (ref != "" && strings.HasPrefix(e.ID, ref))
}

func eventsCmd(c *cli) *cobra.Command {
	var f format
	var since, until time.Time
	var filters []pair[string]
	r := event.Request{}
	cmd := &cobra.Command{
		Use: "events", Short: "Stream events from the cluster", Args: noArgs,
		Long: `Stream events from the cluster until interrupted. Events cover nodes, the Raft
leader and quorum, networks, workloads, services and their backends, kernel
repairs and rejected peers. Events of kind audit name the node and the user
behind each change to the cluster state; a worker sees only its own.

With --since, past events are printed first. Each node keeps its last few
thousand events until its daemon stops, and as many audit events on disk. If no
manager is reachable, only the events seen by this node are shown.`,
	}

	fs := cmd.Flags()
	parse := func(option, s string) (time.Time, error) { return parseTime(c.now(), option, s) }
	const when = "`time`: a timestamp such as 2006-01-02T15:04:05, Unix seconds, or 10m for ten minutes ago"
	trimmedFlag(fs, &since, "since", "time", "also show past events since this "+when, parse)
	trimmedFlag(fs, &until, "until", "time", "stop at this "+when, parse)
	repeatedFlagP(fs, &filters, "filter", "f", "key=value", "filter events by "+
		strings.Join(eventFilters.keys(), ", ")+
		"; an event must match one value of each key, and key!=value excludes", parseEventFilter)
	eventFilters.completeFilter(cmd)
	valueFlag(fs, &f, "format", "json|TEMPLATE",
		"output format: one JSON object per line, or a Go template", parseFormat)
	acceptFormatAsFilter(fs)
	fs.BoolVar(&r.Local, "local", false,
		"show only the events seen by this node; works without a manager")

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		r.Since = since
		if since.IsZero() {
			r.Since = c.now()
		}
		return c.streamEvents(cmd, r, until, func(e event.Event) error {
			if !eventFilters.matches(e, filters) {
				return nil
			}
			return c.printEvent(cmd, f, e)
		})
	}
	return cmd
}

// parseEventFilter rejects an unknown kind, which would otherwise match nothing without
// explanation.
func parseEventFilter(option, s string) (pair[string], error) {
	p, err := eventFilters.parseFilter(option, s)
	if err != nil || strings.TrimSuffix(p.key, "!") != "kind" {
		return p, err
	}

	kinds := slices.Sorted(maps.Keys(event.Actions))
	isNamed := func(action string) bool { return isAction(action, p.value) }
	for _, k := range kinds {
		if string(k) == p.value || slices.ContainsFunc(event.Actions[k], isNamed) {
			return p, nil
		}
	}
	return p, overlay.Errorf(overlay.Invalid,
		"invalid %s %q: unknown event kind; use one of %s, or an action such as joined", option, s, fmt.Sprint(kinds))
}

// timeLayouts are the accepted time formats in addition to full RFC 3339. They use the local time
// zone.
var timeLayouts = []string{
	"2006-01-02T15:04:05.999999999", "2006-01-02T15:04", "2006-01-02T15", "2006-01-02",
	"2006-01-02 15:04:05.999999999", "2006-01-02 15:04",
}

// parseTime parses a time as `docker events` does.
func parseTime(now time.Time, option, s string) (time.Time, error) {
	if ago, err := duration.Parse(s); err == nil {
		return now.Add(-ago), nil
	}
	if t, err := time.Parse(time.RFC3339Nano, s); err == nil {
		return t, nil
	}
	for _, layout := range timeLayouts {
		if t, err := time.ParseInLocation(layout, s, time.Local); err == nil {
			return t, nil
		}
	}

	seconds, fraction, _ := strings.Cut(s, ".")
	sec, err := strconv.ParseInt(seconds, 10, 64)
	nano, fractionErr := strconv.ParseUint((fraction + "000000000")[:9], 10, 32)
	if err != nil || fractionErr != nil || len(fraction) > 9 {
		return time.Time{}, overlay.Errorf(overlay.Invalid, "invalid %s %q: expected a time such as 2006-01-02T15:04:05, Unix seconds, or 10m for ten minutes ago", option, s)
	}
	return time.Unix(sec, int64(nano)), nil
}

// streamEvents calls emit for each event up to the time until, or forever if until is zero.
func (c *cli) streamEvents(
	cmd *cobra.Command, r event.Request, until time.Time, emit func(event.Event) error,
) error {
	ctx := cmd.Context()
	client, err := c.target.daemon(ctx)
	if err != nil {
		return err
	}

	var previous event.Page
	for {
		r.Wait = event.MaxWait
		ended := false
		if !until.IsZero() {
			left := until.Sub(c.now())
			r.Wait = max(0, min(r.Wait, left))
			ended = left <= 0
		}

		page, err := client.Events(ctx, r)
		if ctx.Err() != nil { // an interrupt is the normal way to stop
			return nil
		}
		if err != nil {
			return err
		}
		c.noteMissingEvents(page, previous)
		previous = page

		page.Events = slices.DeleteFunc(page.Events, func(e event.Event) bool {
			return !until.IsZero() && e.Time.After(until)
		})
		for _, e := range page.Events {
			if err := emit(e); err != nil {
				return err
			}
		}
		if ended && len(page.Events) == 0 {
			return nil
		}
		r.After = page.Next
	}
}

// noteMissingEvents reports what a page lacks, unless the previous one lacked it too.
func (c *cli) noteMissingEvents(page, previous event.Page) {
	if page.Lost > 0 {
		c.note("%d events were dropped because they arrived faster than they were read", page.Lost)
	}
	if page.Alone != "" && previous.Alone == "" {
		c.note("%s; showing only the events seen by this node", page.Alone)
	}
	if len(page.Silent) > 0 && !slices.Equal(page.Silent, previous.Silent) {
		c.note("%s: unreachable; events that happen there and that no manager sees are missing",
			overlay.Several(page.Silent))
	}
}

// printEvent prints an event on one line.
func (c *cli) printEvent(cmd *cobra.Command, f format, e event.Event) error {
	switch {
	case f.json:
		return printJSONLine(c.out, e)
	case f.tmpl != nil:
		return printRows(cmd, f, []event.Event{e})
	}

	e = terms.Event(e)
	words := []string{string(e.Kind), e.Action}
	if e.Name != "" {
		words = append(words, e.Name)
	} else if e.ID != "" {
		words = append(words, shortID(e.ID))
	}

	var attributes []string
	for _, k := range slices.Sorted(maps.Keys(e.Attributes)) {
		attributes = append(attributes, k+"="+e.Attributes[k])
	}
	if len(attributes) > 0 {
		words = append(words, "("+strings.Join(attributes, ", ")+")")
	}

	c.printf("%s %s %s\n", e.Time.Local().Format("2006-01-02T15:04:05.000Z07:00"), e.Node,
		strings.Join(words, " "))
	return nil
}
