package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/textfile"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/local"
)

func unlockCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "unlock", Short: "Unlock this manager after a restart", Args: noArgs,
		Long: `Unlock this manager after a restart, if the cluster uses autolock (encryption at
rest). The command prompts for the unlock key, or reads it from stdin. Workloads
on this node keep running while the manager is locked.`,
	}

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		key, err := c.promptUnlockKey()
		if err != nil {
			return err
		}

		err = c.perform(cmd, func(ctx context.Context, cl *local.Client) error {
			return cl.Unlock(ctx, local.UnlockRequest{Key: key})
		})
		if err != nil {
			return err
		}
		c.printf("this manager is unlocked\n")
		return nil
	}
	return cmd
}

// promptUnlockKey prompts for the key on a terminal, and otherwise reads it from stdin.
func (c *cli) promptUnlockKey() (string, error) {
	if _, ok := c.terminal(); ok {
		return c.promptSecret("Unlock key: ")
	}
	key, err := textfile.ReadKey(c.in)
	if err != nil {
		return "", overlay.Errorf(overlay.Invalid, "failed to read the unlock key: %w", err)
	}
	return key, nil
}

func unlockKeyCmd(c *cli) *cobra.Command {
	var rotate, quiet bool
	cmd := &cobra.Command{
		Use: "unlock-key", Short: "Show or rotate the unlock key",
		Args: noArgs,
		Long: `Show the key that unlocks managers after a restart, or replace it with --rotate.
A manager that is offline during a rotation still needs the previous key, so
keep both keys until every manager has been online.`,
	}

	cmd.Flags().BoolVar(&rotate, "rotate", false, "rotate the unlock key")
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only the key")

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		k, err := query(c, cmd, (*local.Client).UnlockKey)
		if err != nil {
			return err
		}
		if k.Key == "" {
			return overlay.Errorf(overlay.NotFound, "autolock is not enabled; enable it with `heddle update --autolock`")
		}

		if rotate {
			if k, err = c.changeUnlockKey(cmd, calls.LockRequest{}); err != nil {
				return err
			}
		}

		if quiet {
			c.printf("%s\n", k.Key)
		} else {
			c.printUnlockKey(k.Key)
		}
		return nil
	}
	return cmd
}

// setAutolock enables or disables autolock. If it is already enabled, the key does not change.
func (c *cli) setAutolock(cmd *cobra.Command, on bool) error {
	k, err := query(c, cmd, (*local.Client).UnlockKey)
	if err != nil {
		return err
	}

	if isOn := k.Key != ""; isOn != on {
		if k, err = c.changeUnlockKey(cmd, calls.LockRequest{Open: !on}); err != nil {
			return err
		}
	}

	if on {
		c.printUnlockKey(k.Key)
	} else {
		c.printf("autolock is disabled\n")
	}
	return nil
}

// changeUnlockKey sends a change, and warns about the managers that have not applied it.
func (c *cli) changeUnlockKey(cmd *cobra.Command, r calls.LockRequest) (calls.UnlockKey, error) {
	k, err := send(c, cmd, (*local.Client).ChangeUnlockKey, r)
	if k.Warning != "" {
		c.note("warning: %s", k.Warning)
	}
	return k, err
}

// printUnlockKey prints the unlock key with instructions for storing it.
func (c *cli) printUnlockKey(key string) {
	c.printf("After a manager restarts, run `heddle unlock` on it and enter this key. Store the key in a safe place outside the cluster:\n\n%s\n\n", key)
}
