package main

import (
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/terms"
)

func doctorCmd(c *cli) *cobra.Command {
	var f format
	var verbose, wholeCluster, strict bool
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Diagnose problems on this node and suggest fixes",
		Args:  noArgs,
		Long: `Diagnose problems on this node and suggest fixes. The command changes nothing
and does not need a manager. If the daemon is not running, only the host is
checked.

It shows the daemon's list of problems, as "heddle status" does, and adds its
own checks.

It compares the kernel with the desired state, and tests ports, MTU and
checksums between this node and its peers. It also checks the host's firewalls,
routes, settings, limits, DNS resolvers and network managers. To do so, it pings
peers, sends a few packets to port 9 of local and some remote workloads, and
sends a query to the DNS resolvers. It warns of each published port that the
host's rules, such as ufw-docker's, would close only on a Docker bridge.

The most severe findings are listed first. The exit code is 1 if there is a
check with the result "problem", and 0 otherwise. With --strict, it is also 1 if
the list has an outage, such as a service that has lost its backends.`,
	}

	valueFlagP(cmd.Flags(), &f, "format", "f", "table|json|TEMPLATE",
		"output format: a table, JSON or a Go template", parseFormat)
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "also show the checks that passed")
	cmd.Flags().BoolVar(&wholeCluster, "cluster", false,
		"check every node of the cluster; run on a manager, works without quorum")
	cmd.Flags().BoolVar(&strict, "strict", false, "also exit with 1 for any outage")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if wholeCluster {
			return c.diagnoseCluster(cmd, f, verbose, strict)
		}

		d, err := query(c, cmd, (*local.Client).Doctor)
		if errors.Is(err, local.ErrNoDaemon) && runtime.GOOS == "linux" {
			d, err = diagnoseHost(err.Error())
		}
		if err != nil {
			return err
		}

		if err := printObject(cmd, f, d, func() error { return c.printDiagnosis(d, verbose) }); err != nil {
			return err
		}
		if n := d.Count(overlay.Problem); n > 0 {
			return failedf("problems found: %d; see the suggested fix below each one", n)
		}
		if strict {
			return checkStrict(d)
		}
		return nil
	}
	return cmd
}

// maxDriftRows limits the drift table, because a deleted namespace or a flushed table can produce
// thousands of rows.
const maxDriftRows = 40

// printDiagnosis prints a node's summary, its list of problems and its checks.
func (c *cli) printDiagnosis(d overlay.Diagnosis, verbose bool) error {
	c.printDiagnosisSummary(d, verbose)
	c.printEntries(entriesBesideFindings(d))
	return c.printChecks(d, verbose)
}

func (c *cli) printDiagnosisSummary(d overlay.Diagnosis, verbose bool) {
	hint := ""
	if !verbose {
		hint = "; use -v to show all"
	}
	c.printf("%s, heddle %s: %s%s\n", d.Name, d.Version, diagnosisSummary(d), hint)
}

// printChecks prints the problems and warnings, then the kernel drift and, if verbose is set, the checks
// that passed.
func (c *cli) printChecks(d overlay.Diagnosis, verbose bool) error {
	var passed, failed []overlay.Finding
	for _, f := range d.Findings {
		if f.Verdict == overlay.Good {
			passed = append(passed, f)
		} else {
			failed = append(failed, f)
		}
	}

	c.printFindings(failed)
	err := c.printDrift(d)
	if verbose {
		c.printFindings(passed)
	}
	return err
}

// diagnosisSummary returns the number of problems, warnings and checks.
func diagnosisSummary(d overlay.Diagnosis) string {
	checks := fmt.Sprintf("checks run: %d", len(d.Findings))
	entries := entriesBesideFindings(d)
	if d.Count(overlay.Good) == len(d.Findings) && len(d.Drift) == 0 && countSeverity(entries, problem.Advice) == len(entries) {
		return "no problems found; " + checks
	}

	var counts []string
	for _, v := range []overlay.Verdict{overlay.Verdict(problem.Outage), overlay.Problem, overlay.Warning} {
		if n := d.Count(v) + countSeverity(entries, problem.Severity(v)); n > 0 {
			counts = append(counts, fmt.Sprintf("%s: %d", v, n))
		}
	}
	return strings.Join(append(counts, checks), ", ")
}

func (c *cli) printFindings(all []overlay.Finding) {
	rows := make([]findingRow, len(all))
	for i, f := range all {
		rows[i].Finding = f
	}
	c.printFindingRows(rows, c.terminalWidth())
}

// findingRow is a finding, or an entry of the list in its form.
type findingRow struct {
	overlay.Finding
	isMendProse bool // otherwise it is a command, and stays on one line
}

// minTextWidth is the width below which a row's text goes under its name, instead of beside it.
const minTextWidth = 45

// printFindingRows wraps the rows to a number of columns, unless that is 0.
func (c *cli) printFindingRows(all []findingRow, columns int) {
	const verdictWidth = len("problem  ")
	indent := 0
	for _, f := range all {
		indent = max(indent, verdictWidth+len(terms.Check.Text(f.Name))+2)
	}
	isStacked := columns > 0 && columns-indent < minTextWidth
	if isStacked {
		indent = verdictWidth
	}
	printText := func(prefix, text string, mayWrap bool) {
		margin, width := indent+utf8.RuneCountInString(prefix), 0
		if mayWrap && columns > 0 {
			width = max(columns-margin, 1)
		}
		fmt.Fprintln(c.out, prefix+strings.Join(wrap(printable(text), width), "\n"+strings.Repeat(" ", margin)))
	}

	for i, f := range all {
		if i == 0 {
			c.printf("\n")
		}
		verdict := printable(fmt.Sprintf("%-7s", f.Verdict))
		if c.usesColor() {
			verdict = colorize(verdict)
		}
		fmt.Fprint(c.out, verdict)
		if isStacked {
			c.printf("  %s\n%*s", terms.Check.Text(f.Name), indent, "")
		} else {
			c.printf("  %-*s", indent-verdictWidth, terms.Check.Text(f.Name))
		}

		printText("", terms.Found(f.Found), true)
		if f.Mend != "" {
			c.printf("%*s", indent, "")
			printText("→ ", f.Mend, f.isMendProse)
		}
	}
}

func (c *cli) printDrift(d overlay.Diagnosis) error {
	shown := d.Drift[:min(len(d.Drift), maxDriftRows)]
	err := printSection(c, "kernel state that differs from the desired state", shown,
		text("OBJECT", func(r overlay.DriftRow) string { return terms.KernelObject.Text(r.What) }),
		text("LOCATION", func(r overlay.DriftRow) string { return r.Where }),
		text("OBSERVED", func(r overlay.DriftRow) string { return terms.Observed.Text(r.Found) }),
		text("REPAIR", func(r overlay.DriftRow) string { return r.Do }))
	if more := len(d.Drift) - maxDriftRows; more > 0 {
		c.printf("and %d more; use --format json to see all\n", more)
	}

	if len(d.Repaired) > 0 {
		var kinds []string
		for _, k := range slices.Sorted(maps.Keys(d.Repaired)) {
			kinds = append(kinds, fmt.Sprintf("%s %d", terms.KernelObject.Text(k), d.Repaired[k]))
		}
		c.printf("\nexternal changes repaired since the daemon started: %s\n",
			strings.Join(kinds, ", "))
	}
	return err
}
