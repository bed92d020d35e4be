package main

import (
	"log/slog"

	"github.com/spf13/cobra"
)

func wireguardCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "wireguard DEVICE",
		Short: "Run a userspace WireGuard device (internal)",
		Args:  oneArg("DEVICE"), Hidden: true,
		Long: `Run a userspace WireGuard device for encrypted networks. If the kernel lacks
WireGuard, the daemon starts one such process for each device. The process
outlives the daemon, and exits when its device is deleted.`,
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return runWireGuard(cmd.Context(), slog.New(slog.NewTextHandler(c.err, nil)))
	}
	return cmd
}
