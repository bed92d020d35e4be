package main

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/terms"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/tracing"
)

func traceCmd(c *cli) *cobra.Command {
	var f format
	var verbose bool
	var r tracing.Request
	cmd := &cobra.Command{
		Use:   "trace FROM TO",
		Short: "Trace the packet path between two workloads and find where it breaks",
		Args:  twoArgs("FROM", "TO"),
		Long: `Send probes (test packets) in both directions between two workloads, and check
each stage of the path: its desired state, its observed state in the kernel, and
whether the probe arrived. The first stage that fails is reported with its
likely cause and a fix.

Name a replica as NODE/NAME. DNS names, IDs and addresses work too.

TO can also be a service, a node with a published port, a floating IP, or an
external address. FROM can be the address of an external client, if TO is a node
or a floating IP and --port is published there. The nodes then inspect the
client's path to a backend and back.

A virtual machine is traced as far as its tap; the guest cannot be inspected.

The probe is an ICMP echo request. With --port, it is a TCP connection that is
closed immediately, or one UDP datagram. If the network has a policy, the trace
names the rule that allows the probe, or reports that none does. Probes do not
appear in the flow log.

The command runs on any node and does not need a manager. A node that does not
respond within 5 seconds is reported as such. The exit code is 1 if either path
has a fault.`,
		Example: "  heddle trace web db --port 5432/tcp",
	}
	valueFlagP(cmd.Flags(), &f, "format", "f", "table|json|TEMPLATE",
		"output format: a table, JSON or a Go template", parseFormat)
	trimmedFlag(cmd.Flags(), &r.Port, "port", "port[/tcp|udp]",
		"destination port to test (default: send an ICMP echo request)", parseProtoPort)
	trimmedFlag(cmd.Flags(), &r.Network, "network", "network",
		"network to trace in, by name or ID, if the workloads share several", nonEmpty)
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false,
		"also show the stages of a path that works")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if r.From, r.To = args[0], args[1]; r.Port.Count > 1 || r.Port.Proto == "sctp" {
			return usagef(cmd, "cannot trace --port %s; give one port, with tcp or udp", r.Port)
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
			err = c.printTrace(t, verbose)
		}
		if err == nil && (t.There.Fault != nil || t.Back.Fault != nil) {
			return &exitError{exitFailed, errors.New("the trace found a fault")}
		}
		return err
	}
	return cmd
}

// printTrace prints the result for each direction, followed by the stages.
func (c *cli) printTrace(t tracing.Trace, verbose bool) error {
	port := "echo request"
	if t.Port.Port != 0 {
		port = t.Port.String()
	}
	if t.Network != "" {
		port = "network " + t.Network + ", " + port
	}
	c.printf("%s → %s, %s\n", traceEnd(t.From), traceEnd(t.To), port)
	if t.Policy != "" {
		c.printf("policy   %s\n", t.Policy)
	}
	directions := []struct {
		name string
		path tracing.Way
	}{{"forward", t.There}, {"return", t.Back}}
	for _, w := range directions {
		hint := ""
		if w.path.Fault == nil && !verbose && len(w.path.Stages) > 0 {
			hint = passedStages(w.path.Stages)
		}
		c.printf("%-7s  %s%s\n", w.name, w.path.Answer, hint)
		if s := w.path.Fault; s != nil {
			c.printf("         %s on %s: %s\n", terms.Stage.Text(s.Name), s.Node, terms.Found(s.Found))
			if s.Mend != "" {
				c.printf("         → %s\n", s.Mend)
			}
		}
	}
	for _, w := range directions {
		if !verbose && w.path.Fault == nil {
			continue
		}
		if err := printSection(c, w.name, w.path.Stages, stageColumns...); err != nil {
			return err
		}
	}
	return nil
}

// passedStages summarizes the stages of a path that has no fault.
func passedStages(all []tracing.Stage) string {
	var guests []string
	for _, s := range all {
		if s.Name == tracing.GuestStage {
			guests = append(guests, "the guest on "+s.Node)
		}
	}
	text := fmt.Sprintf("; %d stages passed, use -v to show them", len(all)-len(guests))
	if len(guests) > 0 {
		text += "; cannot inspect " + strings.Join(guests, " or ")
	}
	return text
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
	text("STAGE", func(s tracing.Stage) string { return terms.Stage.Text(s.Name) }),
	text("NODE", func(s tracing.Stage) string { return s.Node }),
	text("STATE", func(s tracing.Stage) string { return cmp.Or(string(s.Verdict), "unknown") }),
	text("PROBE", func(s tracing.Stage) string { return cmp.Or(string(s.Probe), "-") }),
	text("DESIRED", func(s tracing.Stage) string { return s.Wanted }),
	text("OBSERVED", func(s tracing.Stage) string { return terms.Found(s.Found) }),
}
