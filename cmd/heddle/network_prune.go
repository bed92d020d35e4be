package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// networkPrune removes what nothing is attached to. What is attached to in between stays, since
// the managers look again.
func networkPrune(c *cli, networks list[overlay.NetworkRow]) *cobra.Command {
	var force bool
	var filters []pair[string]
	cmd := &cobra.Command{
		Use: "prune", Short: "Remove all networks that nothing is attached to", Args: noArgs,
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false, "do not ask")
	repeated(cmd.Flags(), &filters, "filter", "key=value", "networks to look at, as network ls has them", networks.parseFilter)
	networks.completeFilter(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		rows, err := ask(c, cmd,
			func(ctx context.Context, cl *local.Client) ([]overlay.NetworkRow, error) {
				if err := networks.prepare(ctx, cl, filters); err != nil {
					return nil, err
				}
				return cl.Networks(ctx)
			})
		if err != nil {
			return err
		}
		var idle []string
		for _, r := range rows {
			if !networks.passes(r, filters) {
				continue
			}
			if len(r.Endpoints) > 0 {
				c.note("%s stays: in use by %s", r.Name, overlay.Several(users(r)))
				continue
			}
			idle = append(idle, r.Name)
		}
		if len(idle) == 0 {
			c.note("there is no network that nothing is attached to; nothing was removed")
			return nil
		}
		if !force {
			yes, err := c.agreed(
				fmt.Sprintf("Remove the networks that nothing is attached to (%s)?",
					strings.Join(idle, ", ")),
				"nothing was removed: there was no answer; add --force where nobody can be asked",
			)
			if err != nil || !yes {
				return err
			}
		}
		return c.askAll(cmd, idle, func(ctx context.Context, cl *local.Client, name string) error {
			err := cl.RemoveNetwork(ctx, name)
			switch {
			case err == nil:
				c.printf("%s\n", name)
			case overlay.KindOf(err) == overlay.InUse:
				c.note("%s stays: %s", name, err)
				return nil
			}
			return err
		})
	}
	return cmd
}

// users are the workloads of a network, with their nodes.
func users(r overlay.NetworkRow) (names []string) {
	for _, e := range r.Endpoints {
		names = append(names, e.NodeName+"/"+e.Name)
	}
	return names
}

// agreed asks on stderr and reads the answer; the end of the input is a no, with an error that says
// so.
func (c *cli) agreed(question, silence string) (bool, error) {
	fmt.Fprintf(c.err, "heddle: %s [y/N] ", printable(question))
	line, _ := bufio.NewReader(c.in).ReadString('\n')
	if line == "" {
		fmt.Fprintln(c.err)
		return false, errors.New(silence)
	}
	answer := strings.ToLower(strings.TrimSpace(line))
	return answer == "y" || answer == "yes", nil
}
