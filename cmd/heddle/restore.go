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
		Use: "restore FILE", Short: "Make a cluster of a backup, with this node as its manager",
		Args: oneArg("FILE"),
		Long: `Make this node the only manager of a cluster whose managers are all lost, by a backup; - is
stdin. The node is in no cluster, or in that one, as a manager whose log is lost. Workers that still
run follow by themselves, and their workloads go on: what was changed after the backup is learned
from them. The old managers can't come back as they are. Where one is left, use "heddle recover"
there: it knows more than a backup.`,
	}
	fs := cmd.Flags()
	s.flags(fs)
	addressFlags(fs, &r.AdvertiseAddr, &r.ListenAddr, &r.DataPathAddr)
	fs.BoolVarP(&yes, "yes", "y", false, "do not ask")
	fs.BoolVar(&r.Force, "force", false, "go on although managers of the cluster run, which have no leader")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		b, err := c.readBackup(args[0], s)
		if err != nil {
			return err
		}
		r.State = b.state
		asked := !yes
		if asked {
			c.describe(b)
			r.Try = true
			plan, err := send(c, cmd, (*local.Client).Restore, r)
			if err != nil {
				return err
			}
			c.printRecovery(plan)
			yes, err = c.agreed("Make this node the cluster's only manager? The old ones can't come back as they are.",
				"nothing was changed: there was no answer; add --yes where nobody can be asked")
			if err != nil || !yes {
				return err
			}
			r.Try = false
		}
		done, err := send(c, cmd, (*local.Client).Restore, r)
		if err != nil {
			return err
		}
		if !asked {
			c.printRecovery(done)
		}
		c.printf("This node is the cluster's only manager, in epoch %d. Promote two others with `heddle node promote`.\n", done.Epoch)
		return nil
	}
	return cmd
}
