package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/portspec"
	"github.com/heddle-net/heddle/overlay/terms"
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

Name a replica as NODE/NAME. DNS names, IDs and addresses work too. If a host is
attached to a network, FROM can be its node's name.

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
		"destination port to test (default: send an ICMP echo request)", portspec.ProtoPort)
	trimmedFlag(cmd.Flags(), &r.Network, "network", "network",
		"network to trace in, by name or ID, if the workloads share several", nonEmpty)
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false,
		"also show the stages of a path that works")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		r.From, r.To = args[0], args[1]
		if r.Port.Count > 1 || r.Port.Proto == "sctp" {
			return usagef(cmd, "cannot trace --port %s; give one port, with tcp or udp", r.Port)
		}
		t, err := send(c, cmd, (*local.Client).Trace, r)
		if err != nil {
			return err
		}

		if err := printObject(cmd, f, t, func() error { return c.printTrace(t, verbose) }); err != nil {
			return err
		}
		if t.There.Fault != nil || t.Back.Fault != nil {
			return failedf("the trace found a fault")
		}
		return nil
	}
	return cmd
}

// printTrace prints the result for each direction, followed by the stages.
func (c *cli) printTrace(t tracing.Trace, verbose bool) error {
	probe := "echo request"
	if t.Port.Port != 0 {
		probe = t.Port.String()
	}
	if t.Network != "" {
		probe = "network " + t.Network + ", " + probe
	}
	c.printf("%s → %s, %s\n", formatTraceEnd(t.From), formatTraceEnd(t.To), probe)
	if t.Policy != "" {
		c.printf("policy   %s\n", t.Policy)
	}
	if t.Path.Kind != "" {
		c.printf("path     %s\n", terms.PathOf(t.Path))
	}

	c.printPathResult("forward", t.There, verbose)
	c.printPathResult("return", t.Back, verbose)

	if err := c.printStages("forward", t.There, verbose); err != nil {
		return err
	}
	return c.printStages("return", t.Back, verbose)
}

// printPathResult prints what became of the probe in one direction, and the fault with its fix.
func (c *cli) printPathResult(direction string, path tracing.Way, verbose bool) {
	hint := ""
	if path.Fault == nil && !verbose && len(path.Stages) > 0 {
		hint = passedStages(path.Stages)
	}
	c.printf("%-7s  %s%s\n", direction, path.Answer, hint)
	for _, s := range path.Stages {
		if s.Verdict == overlay.Warning {
			c.printf("         warning: %s on %s: %s\n", terms.Stage.Text(s.Name), s.Node, terms.Found(s.Found))
		}
	}

	fault := path.Fault
	if fault == nil {
		return
	}
	c.printf("         %s on %s: %s\n", terms.Stage.Text(fault.Name), fault.Node, terms.Found(fault.Found))
	if fault.Mend != "" {
		c.printf("         → %s\n", fault.Mend)
	}
}

// printStages prints the table of a path that has a fault or, if verbose is set, of any path.
func (c *cli) printStages(direction string, path tracing.Way, verbose bool) error {
	if path.Fault == nil && !verbose {
		return nil
	}
	return printSection(c, direction, path.Stages, stageColumns...)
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

func formatTraceEnd(e tracing.End) string {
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
