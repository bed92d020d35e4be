package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay/local"
)

func leaveCmd(c *cli) *cobra.Command {
	var r local.LeaveRequest
	cmd := &cobra.Command{
		Use: "leave", Short: "Leave the cluster", Args: noArgs,
		Long: `Remove this node from its cluster, release its address leases and tear down its
networks. A manager is demoted first. The last manager, or a node with attached
workloads, can leave only with --force.`,
	}
	cmd.Flags().BoolVarP(&r.Force, "force", "f", false,
		"leave even if workloads are attached, no manager is reachable, or this is the last manager")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := c.perform(cmd, func(ctx context.Context, cl *local.Client) error { return cl.Leave(ctx, r) })
		if err != nil {
			return err
		}
		c.printf("This node has left the cluster.\n")
		return nil
	}
	return cmd
}
