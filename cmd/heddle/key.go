package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func keyCmd(c *cli) *cobra.Command {
	rotate := &cobra.Command{
		Use: "rotate", Args: noArgs,
		Short: "Rotate this node's WireGuard keys and, on a manager, the cluster's keys",
		Long: `Rotate this node's WireGuard keys. They are replaced one at a time while traffic
uses the other, so no packets are lost. This does not need a manager. Every node
also rotates its keys automatically every seven days.

On a manager, also rotate the cluster's signing key and gossip key. Nodes stay
connected during the rotation. The command waits until all nodes have the new
keys. Interrupting it does not cancel the rotation; run it again to resume
waiting. The cluster also rotates these keys automatically every 90 days; see
"heddle update --rotate-keys".`,
	}
	rotate.RunE = func(cmd *cobra.Command, _ []string) error { return c.rotateKeys(cmd) }
	return group("key", "Manage node and cluster keys", rotate)
}

// rotateKeys rotates this node's WireGuard keys and, on a manager, the cluster's keys.
func (c *cli) rotateKeys(cmd *cobra.Command) error {
	status, err := query(c, cmd, (*local.Client).Status)
	if err != nil {
		return err
	}

	change := overlay.KeyChange{Keys: true}
	clusterRotates := status.Role == overlay.Manager
	var rows []overlay.KeyRow
	if clusterRotates {
		rows, err = send(c, cmd, (*local.Client).ReplaceKeys, change)
		if err != nil { // the node's own keys can still be rotated
			c.note("warning: failed to rotate the cluster's signing key and gossip key: %v", err)
			clusterRotates = false
		}
	}

	err = c.perform(cmd, func(ctx context.Context, cl *local.Client) error { return cl.RotateKeys(ctx) })
	if err != nil {
		return err
	}
	c.printf("rotated this node's WireGuard keys\n")
	if !clusterRotates {
		return nil
	}

	if err := c.awaitKeys(cmd, change, rows); err != nil {
		return err
	}
	c.printf("rotated the cluster's signing key and gossip key\n")
	return nil
}
