package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// diagnoseCluster runs doctor on all nodes and prints the nodes with the most problems first.
func (c *cli) diagnoseCluster(cmd *cobra.Command, f format, verbose bool) error {
	all, err := callDaemon(c, cmd,
		func(ctx context.Context, cl *local.Client) ([]overlay.Diagnosis, error) {
			return cl.DoctorOf(ctx, "")
		})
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
		for i, d := range all {
			if i > 0 && len(all[i-1].Findings) > all[i-1].Count(overlay.Good) {
				c.printf("\n")
			}
			if err = c.printDiagnosis(d, verbose); err != nil {
				return err
			}
		}
	}
	bad, problems := 0, 0
	for _, d := range all {
		if n := d.Count(overlay.Problem); n > 0 {
			bad, problems = bad+1, problems+n
		}
	}
	if err == nil && bad > 0 {
		err = &exitError{exitFailed, fmt.Errorf("problems found: %d on %d of %d nodes; see the suggested fix below each one", problems, bad, len(all))}
	}
	return err
}
