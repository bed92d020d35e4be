package main

import (
	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func restoreCmd(c *cli) *cobra.Command {
	var r overlay.RestoreRequest
	var s secrets
	var yes bool
	cmd := &cobra.Command{
		Use: "restore FILE", Short: "Restore a cluster from a backup, with this node as its manager",
		Args: oneArg("FILE"),
		Long: `Restore a cluster from a backup after all of its managers are lost, with this
node as the only manager. If FILE is -, the backup is read from stdin. This node
must either be in no cluster, or be a manager of that cluster that has lost its
Raft log.

Running workers reconnect automatically, and their workloads keep running.
Changes made after the backup are recovered from them. The old managers cannot
return with their current state.

If a manager has survived, run "heddle recover" on it instead, because its state
is newer than a backup.`,
	}

	fs := cmd.Flags()
	s.flags(fs)
	addressFlags(fs, &r.AdvertiseAddr, &r.ListenAddr, &r.DataPathAddr)
	fs.BoolVarP(&yes, "yes", "y", false, "do not prompt for confirmation")
	fs.BoolVarP(&r.Force, "force", "f", false,
		"restore even if managers of the cluster are still running without a leader")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		b, err := c.readBackup(args[0], s)
		if err != nil {
			return err
		}
		if !yes {
			c.printBackupSummary(b)
		}

		r.State = b.state
		return c.confirmAndRecover(yes,
			"Make this node the only manager? The old managers cannot return with their current state.",
			func(dryRun bool) (overlay.Recovery, error) {
				r.Try = dryRun
				return send(c, cmd, (*local.Client).Restore, r)
			})
	}
	return cmd
}
