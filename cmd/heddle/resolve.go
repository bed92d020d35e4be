package main

import (
	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func resolveCmd(c *cli) *cobra.Command {
	var r overlay.ResolveRequest
	cmd := &cobra.Command{
		Use: "resolve NAME --network NETWORK", Short: "Look up a DNS name in a network",
		Args: oneArg("NAME"),
		Long: `Look up a DNS name as the workloads of a network would, and print one address
per line. NAME is a workload's name or alias, a service's name, or tasks.SERVICE
for the service's active backends. The node answers from local state, without
contacting a manager.`,
		Example:               "  heddle resolve web --network blue",
		DisableFlagsInUseLine: true,
	}

	trimmedFlag(cmd.Flags(), &r.Network, "network", "network",
		"network to look up the name in, by name or ID (required)", nonEmpty)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		r.Name = args[0]
		if r.Network == "" {
			return usagef(cmd, "cannot resolve %s without a network; add --network NETWORK", r.Name)
		}

		reply, err := send(c, cmd, (*local.Client).Resolve, r)
		for _, a := range reply.Addrs {
			c.printf("%s\n", a)
		}
		return err
	}
	return cmd
}
