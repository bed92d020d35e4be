package main

import (
	"cmp"
	"slices"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// diagnoseCluster runs doctor on all nodes and prints the nodes with the most problems first.
func (c *cli) diagnoseCluster(cmd *cobra.Command, f format, verbose bool) error {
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

	var problems, nodes int
	for _, d := range all {
		if n := d.Count(overlay.Problem); n > 0 {
			problems += n
			nodes++
		}
	}
	if problems > 0 {
		return failedf("problems found: %d on %d of %d nodes; see the suggested fix below each one",
			problems, nodes, len(all))
	}
	return nil
}

// printDiagnoses prints the nodes' results, with an empty line after a node's problems or warnings.
func (c *cli) printDiagnoses(all []overlay.Diagnosis, verbose bool) error {
	separate := false
	for _, d := range all {
		if separate {
			c.printf("\n")
		}
		if err := c.printDiagnosis(d, verbose); err != nil {
			return err
		}
		separate = len(d.Findings) > d.Count(overlay.Good)
	}
	return nil
}
