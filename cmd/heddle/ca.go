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
		Use: "rotate", Short: "Replace the cluster's CA and all nodes' certificates", Args: noArgs,
		Long: `Replace the cluster's CA and all nodes' certificates. Nobody is refused meanwhile. A node that is off
gets its certificate when it is back. The command waits until all others have theirs; who leaves it
stops nothing, and who asks again waits for the same. It runs on a manager.`,
	}
	rotate.RunE = func(cmd *cobra.Command, _ []string) error {
		change := overlay.KeyChange{CA: true}
		rows, err := send(c, cmd, (*local.Client).ReplaceKeys, change)
		if err == nil {
			err = c.awaitKeys(cmd, change, rows)
		}
		if err != nil {
			return err
		}
		c.printf("the cluster's CA is new, and nodes have certificates by it\n")
		c.printf("Join tokens from before still work; `heddle token rotate` replaces them. Make a new backup: older ones have the CA from before.\n")
		return nil
	}
	return group("ca", "Manage the cluster's certificate authority", rotate)
}

const keysEvery = 200 * time.Millisecond // is looked how far a change of keys is

// awaitKeys waits until the managers have replaced keys, which are as in rows now.
func (c *cli) awaitKeys(
	cmd *cobra.Command, change overlay.KeyChange, rows []overlay.KeyRow,
) (err error) {
	cl, err := c.target.daemon(cmd.Context())
	w := c.startWaiter()
	defer w.stop()
	for ; err == nil; rows, err = followKeys(cmd.Context(), cl, w) {
		i := slices.IndexFunc(rows, func(r overlay.KeyRow) bool {
			return r.Replacing && (r.Key == overlay.KeyCA) == change.CA
		})
		if i < 0 {
			return nil
		}
		if len(rows[i].Waits) > 0 {
			w.say(overlay.Several(rows[i].Waits) + " to take over the " + rows[i].Key)
		} else {
			w.say("all nodes to take over the " + rows[i].Key)
		}
	}
	return err
}

// followKeys looks how far it is a moment later. It outlives the managers' leader.
func followKeys(ctx context.Context, cl *local.Client, w *waiter) ([]overlay.KeyRow, error) {
	for {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(keysEvery):
		}
		rows, err := cl.Keys(ctx)
		if overlay.KindOf(err) != overlay.Unavailable {
			return rows, err
		}
		w.say("the managers")
	}
}
