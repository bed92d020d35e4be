package main

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
)

func networkConnectCmd(c *cli) *cobra.Command {
	var f attachFlags
	cmd := &cobra.Command{
		Use: "connect NETWORK NAME", Short: "Connect a workload on this node to an additional network",
		Args:    twoArgs("NETWORK", "NAME"),
		Example: "  heddle network connect green web --gw-priority 1",
	}

	f.addEndpointFlags(cmd)
	tapFlags(cmd.Flags(), &f.req.Tap)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		f.networks = args[:1]
		f.req.Connect = true
		return c.onLocalWorkload(cmd, args[1], func(w naming.Workload) error {
			requests, err := f.requests(c, cmd, w.Name)
			if err != nil {
				return err
			}

			reply, err := c.attach(cmd, requests[0])
			if err != nil {
				return err
			}
			c.printf("%s\n", endpointLine(reply.Endpoint))
			return nil
		})
	}
	return cmd
}

func networkDisconnectCmd(c *cli) *cobra.Command {
	var force bool
	var grace *time.Duration
	cmd := &cobra.Command{
		Use: "disconnect NETWORK NAME", Short: "Disconnect a workload on this node from a network",
		Args: twoArgs("NETWORK", "NAME"),
	}

	cmd.Flags().BoolVarP(&force, "force", "f", false, "do not fail if the workload is not connected")
	addGraceFlag(cmd, &grace)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		name := args[1]
		err := c.onLocalWorkload(cmd, name, func(w naming.Workload) error {
			name = w.Name
			return c.detach(cmd, overlay.DetachRequest{Name: name, Network: args[0], Grace: grace})
		})
		ignore := force && overlay.KindOf(err) == overlay.NotFound
		if err != nil && !ignore {
			return err
		}

		c.printf("%s\n", name)
		return nil
	}
	return cmd
}
