package main

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/local"
)

const (
	followInterval = time.Second
	// followRepeat is how long --follow waits before it prints an active flow again.
	followRepeat = 10 * time.Second
)

func flowsCmd(c *cli) *cobra.Command {
	var f format
	var follow bool
	var since time.Time
	var q flows.Query
	cmd := &cobra.Command{
		Use: "flows NETWORK", Short: "List the traffic that a network's policy allowed or denied", Args: oneArg("NETWORK"),
		Long: `List the flows of a network that has a policy, with the most recent last. A flow
stands for all connections from one address to another on one port. Its verdict
is allowed, denied, or audited if it passed only because the policy is in audit
mode.

The log is sampled: COUNT grows by about one for each second with traffic. Each
node keeps its most recent flows until its daemon stops, and reports how many it
had to omit.

On a manager, the list covers all nodes. On a worker, it covers only that node.`,
		Example: `  heddle flows blue --denied --follow
  heddle flows blue --since 10m`,
	}

	fs := cmd.Flags()
	fs.BoolVar(&q.Denied, "denied", false, "show only flows that were denied, or that the current rules would deny in enforce mode")
	trimmedFlag(fs, &since, "since", "time",
		"show only flows last seen since this `time`: a timestamp such as 2006-01-02T15:04:05, Unix seconds, or 10m for ten minutes ago",
		func(option, s string) (time.Time, error) { return parseTime(c.now(), option, s) })
	fs.BoolVar(&follow, "follow", false,
		"keep printing flows until interrupted; an active flow is repeated every 10 seconds")
	valueFlagP(fs, &f, "format", "f", "table|json|TEMPLATE",
		"output format: a table, JSON or a Go template; with --follow, JSON has one object per line", parseFormat)

	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if q.Network, err = nonEmpty("NETWORK", args[0]); err != nil {
			return err
		}
		if follow {
			return c.followFlows(cmd, f, q, since)
		}

		report, err := send(c, cmd, (*local.Client).Flows, q)
		if err != nil {
			return err
		}
		defer c.noteGaps(report, flows.Report{})
		report.Flows = seenSince(report.Flows, since)
		if !f.isDefault() {
			return printRows(cmd, f, report.Flows)
		}
		return printTable(c, report.Flows, flowColumns, shortID)
	}
	return cmd
}

var (
	flowEndColumns = []column[flows.Flow]{
		text("SOURCE", func(f flows.Flow) string { return f.From.String() }),
		text("DESTINATION", func(f flows.Flow) string { return f.To.String() }),
		text("PORT", flows.Flow.Service),
	}
	flowColumns = slices.Concat([]column[flows.Flow]{
		text("LAST SEEN", func(f flows.Flow) string { return f.Last.Local().Format(time.RFC3339) }),
		text("VERDICT", func(f flows.Flow) string { return string(f.Verdict) }),
	}, flowEndColumns, []column[flows.Flow]{
		text("COUNT", func(f flows.Flow) string { return fmt.Sprint(f.Count) }),
	})
)

// seenSince deletes the flows that were last seen before a time.
func seenSince(all []flows.Flow, since time.Time) []flows.Flow {
	return slices.DeleteFunc(all, func(f flows.Flow) bool { return f.Last.Before(since) })
}

// noteGaps reports what a report lacks, unless the previous one lacked it too.
func (c *cli) noteGaps(report, previous flows.Report) {
	if report.Omitted > previous.Omitted {
		c.note("%d log entries or flows were omitted because of the rate limit or the size of the log",
			report.Omitted-previous.Omitted)
	}

	byReason := map[string][]string{}
	for _, m := range report.Missing {
		if !slices.Contains(previous.Missing, m) {
			byReason[m.Reason] = append(byReason[m.Reason], m.Node)
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(byReason)) {
		c.note("flows on %s are missing: %s", overlay.Several(byReason[reason]), reason)
	}
}

// followFlows prints flows as they are seen, until the command is interrupted.
func (c *cli) followFlows(cmd *cobra.Command, f format, q flows.Query, since time.Time) error {
	ctx := cmd.Context()
	client, err := c.target.daemon(ctx)
	if err != nil {
		return err
	}

	var previous flows.Report
	printed := map[flows.Key]time.Time{}
	for {
		report, err := client.Flows(ctx, q)
		if ctx.Err() != nil { // an interrupt is the normal way to stop
			return nil
		}
		if err != nil {
			return err
		}
		c.noteGaps(report, previous)

		now := c.now()
		maps.DeleteFunc(printed, func(_ flows.Key, at time.Time) bool { return now.Sub(at) >= followRepeat })
		for _, flow := range seenSince(report.Flows, since) {
			if _, recent := printed[flow.Key()]; recent {
				continue
			}
			printed[flow.Key()] = now
			if err := c.printFlow(cmd, f, flow); err != nil {
				return err
			}
		}

		previous = report
		q.After = report.Next
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(followInterval):
		}
	}
}

// printFlow prints a flow on one line.
func (c *cli) printFlow(cmd *cobra.Command, f format, flow flows.Flow) error {
	switch {
	case f.json:
		return printJSONLine(c.out, flow)
	case f.tmpl != nil:
		return printRows(cmd, f, []flows.Flow{flow})
	}
	c.printf("%s %-7s %s → %s, %s\n",
		flow.Last.Local().Format(time.RFC3339), flow.Verdict, flow.From, flow.To, flow.Service())
	return nil
}
