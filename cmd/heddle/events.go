package main

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

// eventFilters choose among events. What happened on a node or in a network belongs to it, too.
var eventFilters = list[event.Event]{filters: map[string]matcher[event.Event]{
	"kind": func(e event.Event, v string) bool { return string(e.Kind) == v || e.Action == v },
	"name": named(func(e event.Event) (id, name string) { return e.ID, e.Name }),
	"node": func(e event.Event, v string) bool {
		about := e.Kind == event.Node || e.Kind == event.Leader
		return e.Node == v || e.Attributes["node"] == v || about && eventOf(e, v)
	},
	"network": func(e event.Event, v string) bool {
		return e.Attributes["network"] == v || e.Kind == event.Network && eventOf(e, v)
	},
}}

func eventOf(e event.Event, ref string) bool {
	return e.Name == ref || ref != "" && strings.HasPrefix(e.ID, ref)
}

func eventsCmd(c *cli) *cobra.Command {
	var f format
	var since, until time.Time
	var filters []pair[string]
	r := event.Request{}
	cmd := &cobra.Command{
		Use: "events", Short: "Tell what happens in the cluster, as it happens", Args: noArgs,
		Long: `Tell what happens in the cluster until it is interrupted: nodes, the managers' leader and quorum,
networks, workloads, services and their backends, what was repaired in a kernel, who was refused. With
--since what has happened comes first, as far back as the nodes remember: each keeps its last few
thousand events until its daemon ends. Where no manager answers, this node tells what it has seen.`,
	}
	fs := cmd.Flags()
	at := func(option, s string) (time.Time, error) { return parseMoment(c.now(), option, s) }
	const when = "`time`, as 2006-01-02T15:04:05, in Unix seconds, or 10m for ten minutes ago"
	word(fs, &since, "since", "time", "tell also what happened since a "+when, at)
	word(fs, &until, "until", "time", "end at a "+when, at)
	repeatedP(fs, &filters, "filter", "f", "key=value", "events to tell, by "+
		strings.Join(eventFilters.keys(), ", ")+
		"; values of one key: any, several keys: all; key!=value: all others", parseEventFilter)
	eventFilters.completeFilter(cmd)
	parsed(fs, &f, "format", "json|TEMPLATE",
		"print a JSON object on each line, or by a Go template", parseFormat)
	fs.BoolVar(&r.Local, "local", false,
		"what this node has seen itself, without asking a manager")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if r.Since = since; since.IsZero() {
			r.Since = c.now()
		}
		return follow(c, cmd, r, until, func(e event.Event) error {
			if !eventFilters.passes(e, filters) {
				return nil
			}
			return printEvent(c, cmd, f, e)
		})
	}
	return cmd
}

// parseEventFilter refuses a kind that never comes: nobody would see why nothing is told.
func parseEventFilter(option, s string) (pair[string], error) {
	p, err := eventFilters.parseFilter(option, s)
	if err != nil || strings.TrimSuffix(p.key, "!") != "kind" {
		return p, err
	}
	kinds := slices.Sorted(maps.Keys(event.Actions))
	for _, k := range kinds {
		if string(k) == p.value || slices.Contains(event.Actions[k], p.value) {
			return p, nil
		}
	}
	return p, overlay.Errorf(overlay.Invalid, "%s %q: there is no such kind of event; use one of %s, or what happens to them, as joined", option, s, fmt.Sprint(kinds))
}

// momentLayouts are how times may be written, beside the whole form of RFC 3339. They are of this
// host's zone.
var momentLayouts = []string{
	"2006-01-02T15:04:05.999999999", "2006-01-02T15:04", "2006-01-02T15", "2006-01-02",
	"2006-01-02 15:04:05.999999999", "2006-01-02 15:04",
}

// parseMoment reads a time as `docker events` does.
func parseMoment(now time.Time, option, s string) (time.Time, error) {
	if ago, err := time.ParseDuration(s); err == nil {
		return now.Add(-ago), nil
	}
	if t, err := time.Parse(time.RFC3339Nano, s); err == nil {
		return t, nil
	}
	for _, layout := range momentLayouts {
		if t, err := time.ParseInLocation(layout, s, time.Local); err == nil {
			return t, nil
		}
	}
	whole, part, _ := strings.Cut(s, ".")
	sec, err := strconv.ParseInt(whole, 10, 64)
	nano, bad := strconv.ParseUint((part + "000000000")[:9], 10, 32)
	if err != nil || bad != nil || len(part) > 9 {
		return time.Time{}, overlay.Errorf(overlay.Invalid, "%s %q is no time; write it as 2006-01-02T15:04:05, in Unix seconds, or as 10m for ten minutes ago", option, s)
	}
	return time.Unix(sec, int64(nano)), nil
}

// follow tells events until a time, or for ever where that is zero.
func follow(
	c *cli, cmd *cobra.Command, r event.Request, until time.Time, tell func(event.Event) error,
) error {
	ctx := cmd.Context()
	client, err := c.target.daemon(ctx)
	if err != nil {
		return err
	}
	var silent []string
	alone := ""
	for {
		begun := c.now()
		past := !until.IsZero() && !begun.Before(until)
		if r.Wait = event.MaxWait; !until.IsZero() {
			r.Wait = max(0, min(r.Wait, until.Sub(begun)))
		}
		got, err := client.Events(ctx, r)
		if ctx.Err() != nil { // interrupted, which is how it ends
			return nil
		}
		if err != nil {
			return err
		}
		if got.Lost > 0 {
			c.note("%d events are missing: they came faster than they were read here", got.Lost)
		}
		if got.Alone != "" && alone == "" {
			c.note("%s; told is what this node has seen itself", got.Alone)
		}
		if len(got.Silent) > 0 && !slices.Equal(got.Silent, silent) {
			c.note("%s: no answer; what happens there and no manager sees is missing",
				overlay.Several(got.Silent))
		}
		alone, silent = got.Alone, got.Silent
		got.Events = slices.DeleteFunc(got.Events, func(e event.Event) bool {
			return !until.IsZero() && e.Time.After(until)
		})
		for _, e := range got.Events {
			if err := tell(e); err != nil {
				return err
			}
		}
		if past && len(got.Events) == 0 {
			return nil
		}
		r.After = got.Next
	}
}

// printEvent prints an event on a line.
func printEvent(c *cli, cmd *cobra.Command, f format, e event.Event) error {
	switch {
	case f.json:
		b, err := marshal(e, "")
		if err == nil {
			_, err = c.out.Write(b)
		}
		return err
	case f.tmpl != nil:
		return printRows(cmd, f, []event.Event{e})
	}
	what := []string{string(e.Kind), e.Action}
	if name := e.Name; name != "" {
		what = append(what, name)
	} else if e.ID != "" {
		what = append(what, shorten(e.ID))
	}
	var more []string
	for _, k := range slices.Sorted(maps.Keys(e.Attributes)) {
		more = append(more, k+"="+e.Attributes[k])
	}
	if len(more) > 0 {
		what = append(what, "("+strings.Join(more, ", ")+")")
	}
	c.printf("%s %s %s\n", e.Time.Local().Format("2006-01-02T15:04:05.000Z07:00"), e.Node,
		strings.Join(what, " "))
	return nil
}
