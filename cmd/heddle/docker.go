package main

import (
	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func dockerCmd(c *cli) *cobra.Command {
	r := overlay.DockerCleanupRequest{All: true}
	cmd := &cobra.Command{
		Use: "uninstall", Short: "Remove all heddle networks from Docker on this host", Args: noArgs,
		Long: `Remove all heddle networks from Docker on this host, as "docker network rm" would.
They return when the daemon restarts, if they still exist in heddle.

Run this before you remove heddle from a host. Without the daemon, Docker waits
45 seconds in every command that involves one of these networks. Removing the
heddle package runs it with --force.`,
	}
	cmd.Flags().BoolVarP(&r.Force, "force", "f", false, "disconnect running containers from the networks")

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		done, err := send(c, cmd, (*local.Client).CleanUpDocker, r)
		for _, name := range done.Removed {
			c.printf("%s\n", name)
		}
		return err
	}
	return group("docker", "Manage heddle's networks in Docker", cmd)
}
