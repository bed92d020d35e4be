package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// noteTwoManagers warns where the cluster has two managers now: a change needs more than half of
// them, so that either one that fails stops all changes, while a single one has nobody to wait for.
func (c *cli) noteTwoManagers(cmd *cobra.Command) {
	rows, err := ask(c, cmd,
		func(ctx context.Context, cl *local.Client) ([]overlay.NodeRow, error) {
			return cl.Nodes(ctx)
		})
	managers := 0
	for _, r := range rows {
		if r.Role == overlay.Manager {
			managers++
		}
	}
	if err == nil && managers == 2 {
		c.note("warning: two managers are worse than one: networks, services and nodes can't change while either is down; make a third with `heddle node promote NODE`, or `heddle token create manager`")
	}
}
