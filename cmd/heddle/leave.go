package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func leaveCmd(c *cli) *cobra.Command {
	var r local.LeaveRequest
	cmd := &cobra.Command{
		Use: "leave", Short: "Leave the cluster", Args: noArgs,
		Long: `Remove this node from its cluster, release its address leases and tear down its
networks. A manager is demoted first. The last manager, or a node with attached
workloads, can leave only with --force.

The cluster's networks are also removed from Docker on this host. Containers that
still use one are disconnected from it, and keep running.`,
	}
	cmd.Flags().BoolVarP(&r.Force, "force", "f", false,
		"leave even if workloads are attached, no manager is reachable, or this is the last manager")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		others := c.otherNodes(cmd)
		err := c.perform(cmd, func(ctx context.Context, cl *local.Client) error { return cl.Leave(ctx, r) })
		if err != nil {
			return err
		}
		c.printf("This node has left the cluster.\n")

		c.removeDockerNetworks(cmd)
		c.noteTwoManagersAmong(others)
		return nil
	}
	return cmd
}

// otherNodes returns the other members of the cluster according to its managers. It returns none on a node
// that is cut off or was removed, whose own list may be outdated.
func (c *cli) otherNodes(cmd *cobra.Command) []overlay.NodeRow {
	cached, _ := query(c, cmd, (*local.Client).Copy)
	if !expectsLeader(cached.Nodes) {
		return nil // the query would only time out
	}

	nodes, _ := query(c, cmd, (*local.Client).Nodes)
	return slices.DeleteFunc(nodes, func(n overlay.NodeRow) bool { return n.Self })
}

// expectsLeader reports whether the managers have a leader, or the quorum to elect one.
func expectsLeader(nodes []overlay.NodeRow) bool {
	managers := map[string]int{}
	for _, n := range nodes {
		managers[n.ManagerStatus]++
	}
	return managers["Leader"] > 0 || managers["Reachable"] > managers["Unreachable"]
}

// removeDockerNetworks removes the networks of the former cluster from Docker. A failure is only a
// warning, because the node has left.
func (c *cli) removeDockerNetworks(cmd *cobra.Command) {
	_, err := send(c, cmd, (*local.Client).CleanUpDocker, overlay.DockerCleanupRequest{Force: true})

	isOlderDaemon := overlay.KindOf(err) == overlay.NotFound
	if err != nil && !isOlderDaemon {
		c.note("warning: Docker may still have the cluster's networks: %v", err)
	}
}
