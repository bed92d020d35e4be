package main

import (
	"cmp"
	"slices"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/problem"
)

// diagnoseCluster runs doctor on all nodes and prints the nodes with the most problems first.
func (c *cli) diagnoseCluster(cmd *cobra.Command, f format, verbose, strict bool) error {
	all, err := send(c, cmd, (*local.Client).DoctorOf, "")
	if err != nil {
		return err
	}
	slices.SortStableFunc(all, func(a, b overlay.Diagnosis) int {
		return cmp.Or(b.Count(overlay.Problem)-a.Count(overlay.Problem),
			b.Count(overlay.Warning)-a.Count(overlay.Warning))
	})

	switch {
	case f.json:
		err = printJSON(c.out, all)
	case f.tmpl != nil:
		err = printRows(cmd, f, all)
	default:
		err = c.printDiagnoses(all, verbose)
	}
	if err != nil {
		return err
	}

	var failed, nodes int
	for _, d := range all {
		if n := d.Count(overlay.Problem); n > 0 {
			failed += n
			nodes++
		}
	}
	if failed > 0 {
		return failedf("problems found: %d on %d of %d nodes; see the suggested fix below each one",
			failed, nodes, len(all))
	}
	if strict {
		return checkStrict(all...)
	}
	return nil
}

// printDiagnoses prints the cluster's list of problems, and then what each node's checks add to it.
func (c *cli) printDiagnoses(all []overlay.Diagnosis, verbose bool) error {
	entries := clusterEntries(all)
	separate := len(entries) > 0
	if separate {
		c.printf("cluster: outage: %d, warning: %d, advice: %d\n", countSeverity(entries, problem.Outage),
			countSeverity(entries, problem.Warning), countSeverity(entries, problem.Advice))
		c.printEntries(entries)
	}

	remaining := withoutRepeats(all)
	for i, d := range all {
		if separate {
			c.printf("\n")
		}
		c.printDiagnosisSummary(countedOnce(d), verbose)
		if !verbose {
			d.Findings = remaining[i]
		}
		if err := c.printChecks(d, verbose); err != nil {
			return err
		}
		separate = len(d.Findings) > d.Count(overlay.Good)
	}
	return nil
}

// countedOnce returns d for a summary in which the check that an outage has failed does not count as well.
func countedOnce(d overlay.Diagnosis) overlay.Diagnosis {
	d.Findings = slices.Clone(d.Findings)
	for i, f := range d.Findings {
		if slices.ContainsFunc(d.ProblemList, func(p problem.Problem) bool { return p.Severity == problem.Outage && f.Covers(p) }) {
			d.Findings[i].Verdict = overlay.Good
		}
	}
	return d
}

// withoutRepeats returns each node's failed checks, except those that the list of problems or an earlier
// node has too. Only an outage stands in for a problem, because the exit code counts that.
func withoutRepeats(all []overlay.Diagnosis) [][]overlay.Finding {
	var outages []problem.Problem
	for _, d := range all {
		outages = append(outages, slices.DeleteFunc(slices.Clone(d.ProblemList), func(p problem.Problem) bool { return p.Severity != problem.Outage })...)
	}

	nodes := map[overlay.Finding][]string{}
	for _, d := range all {
		for _, f := range d.Findings {
			keepsRow := f.Verdict == overlay.Problem && !slices.ContainsFunc(outages, f.Covers)
			isListed := f.Code != "" && !keepsRow
			if !isListed && f.Verdict != overlay.Good {
				nodes[f] = append(nodes[f], d.Name)
			}
		}
	}

	remaining := make([][]overlay.Finding, len(all))
	for i, d := range all {
		for _, f := range d.Findings {
			names := slices.Compact(nodes[f])
			delete(nodes, f)
			if len(names) > 1 {
				f.Found += " [also on " + overlay.Several(names[1:]) + "]"
			}
			if len(names) > 0 {
				remaining[i] = append(remaining[i], f)
			}
		}
	}
	return remaining
}
