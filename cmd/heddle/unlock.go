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
		Use: "unlock", Short: "Open this manager's disk after a restart", Args: noArgs,
		Long: `Open this manager's disk after a restart, where the cluster has its managers' disks locked. The
key is asked for, or read from stdin. Until then workloads of this node go on as they are.`,
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		key, err := c.unlockKey()
		if err != nil {
			return err
		}
		_, err = ask(c, cmd, func(ctx context.Context, cl *local.Client) (none, error) {
			return none{}, cl.Unlock(ctx, local.UnlockRequest{Key: key})
		})
		if err == nil {
			c.printf("this manager is unlocked\n")
		}
		return err
	}
	return cmd
}

// unlockKey asks for the key, or reads it where there is nobody to ask.
func (c *cli) unlockKey() (string, error) {
	if _, is := c.terminal(); is {
		return c.secret("Unlock key: ")
	}
	raw, err := textfile.ReadLine(c.in)
	if err != nil {
		return "", fmt.Errorf("read the unlock key: %w", err)
	}
	return strings.TrimSpace(textfile.FirstLine(raw)), nil
}

func unlockKeyCmd(c *cli) *cobra.Command {
	var rotate, quiet bool
	cmd := &cobra.Command{
		Use: "unlock-key", Short: "Show or replace the key that opens managers' disks",
		Args: noArgs,
		Long: `Show the key that opens managers' disks after a restart. With --rotate it is replaced; a manager
that is off meanwhile is opened by the one before, so keep both until all have run.`,
	}
	cmd.Flags().BoolVar(&rotate, "rotate", false, "replace it")
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print the key alone")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		k, err := c.readUnlockKey(cmd)
		if err == nil && k.Key == "" {
			err = overlay.Errorf(overlay.NotFound, "the managers' disks are not locked; `heddle update --autolock` locks them")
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
	return ask(c, cmd, func(ctx context.Context, cl *local.Client) (calls.UnlockKey, error) {
		return cl.UnlockKey(ctx)
	})
}

// autolock has the managers' disks locked, or no more. Where they are, the key stays.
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
		c.printf("the managers' disks are not locked any more\n")
	}
	return nil
}

// noteUnlockKey shows the key to who has to keep it.
func (c *cli) noteUnlockKey(key string) {
	c.printf("After each restart a manager has to be unlocked by `heddle unlock`, with this key. Keep it where the cluster's loss does not reach it:\n\n%s\n\n", key)
}
