package main

import (
	"context"
	"fmt"
	"strings"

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
		key, err := c.unlockKey()
		if err != nil {
			return err
		}
		_, err = callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) (noResult, error) {
			return noResult{}, cl.Unlock(ctx, local.UnlockRequest{Key: key})
		})
		if err == nil {
			c.printf("this manager is unlocked\n")
		}
		return err
	}
	return cmd
}

// unlockKey prompts for the key on a terminal, and otherwise reads it from stdin.
func (c *cli) unlockKey() (string, error) {
	if _, ok := c.terminal(); ok {
		return c.promptSecret("Unlock key: ")
	}
	raw, err := textfile.ReadLine(c.in)
	if err != nil {
		return "", fmt.Errorf("failed to read the unlock key: %w", err)
	}
	return strings.TrimSpace(textfile.FirstLine(raw)), nil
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
		k, err := c.readUnlockKey(cmd)
		if err == nil && k.Key == "" {
			err = overlay.Errorf(overlay.NotFound, "autolock is not enabled; enable it with `heddle update --autolock`")
		}
		if err == nil && rotate {
			k, err = send(c, cmd, (*local.Client).ChangeUnlockKey, calls.LockRequest{})
		}
		switch {
		case err != nil:
			return err
		case quiet:
			c.printf("%s\n", k.Key)
		default:
			c.noteUnlockKey(k.Key)
		}
		return nil
	}
	return cmd
}

func (c *cli) readUnlockKey(cmd *cobra.Command) (calls.UnlockKey, error) {
	return callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) (calls.UnlockKey, error) {
		return cl.UnlockKey(ctx)
	})
}

// autolock enables or disables autolock. If it is already enabled, the key does not change.
func (c *cli) autolock(cmd *cobra.Command, on bool) error {
	k, err := c.readUnlockKey(cmd)
	if err == nil && on != (k.Key != "") {
		k, err = send(c, cmd, (*local.Client).ChangeUnlockKey, calls.LockRequest{Open: !on})
	}
	switch {
	case err != nil:
		return err
	case on:
		c.noteUnlockKey(k.Key)
	default:
		c.printf("autolock is disabled\n")
	}
	return nil
}

// noteUnlockKey prints the unlock key with instructions for storing it.
func (c *cli) noteUnlockKey(key string) {
	c.printf("After a manager restarts, run `heddle unlock` on it and enter this key. Store the key in a safe place outside the cluster:\n\n%s\n\n", key)
}
