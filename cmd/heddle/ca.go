package main

import (
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func caCmd(c *cli) *cobra.Command {
	rotate := &cobra.Command{
		Use: "rotate", Short: "Rotate the cluster CA and all node certificates", Args: noArgs,
		Long: `Rotate the cluster CA and all node certificates. Run this command on a manager.
Nodes stay connected during the rotation, and an offline node gets its new
certificate when it returns.

The command waits until every online node has a new certificate. Interrupting it
does not cancel the rotation; run it again to resume waiting.`,
	}

	rotate.RunE = func(cmd *cobra.Command, _ []string) error {
		change := overlay.KeyChange{CA: true}
		rows, err := send(c, cmd, (*local.Client).ReplaceKeys, change)
		if err != nil {
			return err
		}
		if err := c.awaitKeys(cmd, change, rows); err != nil {
			return err
		}

		c.printf("rotated the cluster CA and the node certificates\n")
		c.printf("Existing join tokens still work; replace them with `heddle token rotate`. Take a new backup, because older ones contain the previous CA.\n")
		return nil
	}
	return group("ca", "Manage the cluster's certificate authority (CA)", rotate)
}

// keyPollInterval is how often the progress of a key rotation is checked.
const keyPollInterval = 200 * time.Millisecond

// awaitKeys waits until the managers have finished a key rotation. rows is the current state of the
// keys.
func (c *cli) awaitKeys(cmd *cobra.Command, change overlay.KeyChange, rows []overlay.KeyRow) error {
	cl, err := c.target.daemon(cmd.Context())
	if err != nil {
		return err
	}
	progress := c.startWaiter()
	defer progress.stop()

	isRotating := func(r overlay.KeyRow) bool { return r.Replacing && (r.Key == overlay.KeyCA) == change.CA }
	for {
		i := slices.IndexFunc(rows, isRotating)
		if i < 0 {
			return nil
		}

		nodes := "all nodes"
		if len(rows[i].Waits) > 0 {
			nodes = overlay.Several(rows[i].Waits)
		}
		progress.update(nodes + " to receive the new " + rows[i].Key)

		if rows, err = pollKeys(cmd.Context(), cl, progress); err != nil {
			return err
		}
	}
}

// pollKeys waits for one interval and returns the state of the keys. It retries while the managers
// are unavailable, so that the wait survives a leader election.
func pollKeys(ctx context.Context, cl *local.Client, progress *waiter) ([]overlay.KeyRow, error) {
	for {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(keyPollInterval):
		}

		rows, err := cl.Keys(ctx)
		if overlay.KindOf(err) != overlay.Unavailable {
			return rows, err
		}
		progress.update("the managers")
	}
}
