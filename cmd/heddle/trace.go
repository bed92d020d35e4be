package main

import (
	"cmp"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/tracing"
)

func traceCmd(c *cli) *cobra.Command {
	var f format
	var verbose bool
	var r tracing.Request
	cmd := &cobra.Command{
		Use:   "trace FROM TO",
		Short: "Follow a packet from one workload to another and back, and say where it is lost",
		Args:  twoArgs("FROM", "TO"),
		Long: `Send probes both ways between two workloads, and look at each place that they pass: what is
wanted there, what the kernel has, and whether the probe came. The first place at which the way breaks
off is named, with its likely cause and what to type. TO may also be a service, a node with a published
port, or an address outside. It runs on any node and needs no manager; a node that does not answer
within 5 s is named instead.

FROM may be the address of a client outside, with TO a node and --port one that is published there.
Then the nodes read its way to a backend and back.

The probe is an echo request, or with --port a connection that is closed at once, or one datagram.
The exit code is 1 when a way has a fault.`,
		Example: "  heddle trace web db --port 5432/tcp",
	}
	parsed(cmd.Flags(), &f, "format", "table|json|TEMPLATE",
		"print a table, JSON, or by a Go template", parseFormat)
	word(cmd.Flags(), &r.Port, "port", "port[/tcp|udp]",
		"port of TO to try; default an echo request", parseProtoPort)
	word(cmd.Flags(), &r.Network, "network", "network",
		"network to look in, by name or ID, where both are in several", nonEmpty)
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false,
		"show also the places of a way that is whole")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if r.From, r.To = args[0], args[1]; r.Port.Count > 1 || r.Port.Proto == "sctp" {
			return usagef(cmd, "--port %s can't be tried; name one port of tcp or udp", r.Port)
		}
		t, err := send(c, cmd, (*local.Client).Trace, r)
		switch {
		case err != nil:
			return err
		case f.json:
			err = printJSON(c.out, t)
		case f.tmpl != nil:
			err = printRows(cmd, f, []tracing.Trace{t})
		default:
			err = printTrace(c, t, verbose)
		}
		if err == nil && (t.There.Fault != nil || t.Back.Fault != nil) {
			return &exitError{exitFailed, fmt.Errorf("a fault was found on the way")}
		}
		return err
	}
	return cmd
}

// printTrace prints what is wrong first, then the places.
func printTrace(c *cli, t tracing.Trace, verbose bool) error {
	port := "echo request"
	if t.Port.Port != 0 {
		port = t.Port.String()
	}
	if t.Network != "" {
		port = "network " + t.Network + ", " + port
	}
	c.printf("%s → %s, %s\n", traceEnd(t.From), traceEnd(t.To), port)
	ways := []struct {
		name string
		way  tracing.Way
	}{{"there", t.There}, {"back", t.Back}}
	for _, w := range ways {
		more := ""
		if w.way.Fault == nil && !verbose && len(w.way.Stages) > 0 {
			more = fmt.Sprintf("; %d places are in order, -v shows them", len(w.way.Stages))
		}
		c.printf("%-5s  %s%s\n", w.name, w.way.Answer, more)
		if s := w.way.Fault; s != nil {
			c.printf("       %s on %s: %s\n", s.Name, s.Node, s.Found)
			if s.Mend != "" {
				c.printf("       → %s\n", s.Mend)
			}
		}
	}
	for _, w := range ways {
		if !verbose && w.way.Fault == nil {
			continue
		}
		if err := section(c, w.name, w.way.Stages, stageColumns...); err != nil {
			return err
		}
	}
	return nil
}

func traceEnd(e tracing.End) string {
	name := e.Name
	if e.Node != "" && e.Node != e.Name {
		name += " on " + e.Node
	}
	if !e.Addr.IsValid() || e.Addr.String() == e.Name {
		return name
	}
	return fmt.Sprintf("%s (%s)", name, e.Addr)
}

var stageColumns = []column[tracing.Stage]{
	text("PLACE", func(s tracing.Stage) string { return s.Name }),
	text("NODE", func(s tracing.Stage) string { return s.Node }),
	text("STATE", func(s tracing.Stage) string { return cmp.Or(string(s.Verdict), "unknown") }),
	text("PROBE", func(s tracing.Stage) string { return cmp.Or(string(s.Probe), "-") }),
	text("WANTED", func(s tracing.Stage) string { return s.Wanted }),
	text("FOUND", func(s tracing.Stage) string { return s.Found }),
}
