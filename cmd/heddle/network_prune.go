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

// networkPrune returns the command that removes unused networks. The managers check again on
// removal, so a network that gains an endpoint in the meantime is kept.
func networkPrune(c *cli, networks list[overlay.NetworkRow]) *cobra.Command {
	var force bool
	var filters []pair[string]
	cmd := &cobra.Command{
		Use: "prune", Short: "Remove all unused networks that have no policy", Args: noArgs,
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false, "do not prompt for confirmation")
	cmd.Flags().BoolVarP(&force, "yes", "y", false, "do not prompt for confirmation; same as --force")
	repeatedFlag(cmd.Flags(), &filters, "filter", "key=value", "remove only networks that match this filter, as in network ls", networks.parseFilter)
	networks.completeFilter(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		rows, err := callDaemon(c, cmd,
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
			if !networks.matches(r, filters) {
				continue
			}
			if len(r.Endpoints) > 0 {
				c.note("keeping %s: in use by %s", r.Name, overlay.Several(workloadsOf(r)))
				continue
			}
			if r.Policy != (overlay.PolicySummary{}) {
				c.note("keeping %s: it has a policy; remove both with `heddle network rm %[1]s`", r.Name)
				continue
			}
			idle = append(idle, r.Name)
		}
		if len(idle) == 0 {
			c.note("no unused networks to remove")
			return nil
		}
		if !force {
			yes, err := c.confirm(
				fmt.Sprintf("Remove the unused networks (%s)?",
					strings.Join(idle, ", ")),
				"nothing was removed because the prompt got no answer; use --force to skip the prompt",
			)
			if err != nil || !yes {
				return err
			}
		}
		return c.callEach(cmd, idle, func(ctx context.Context, cl *local.Client, name string) error {
			err := cl.RemoveNetwork(ctx, name)
			switch {
			case err == nil:
				c.printf("%s\n", name)
			case overlay.KindOf(err) == overlay.InUse:
				c.note("keeping %s: %s", name, err)
				return nil
			}
			return err
		})
	}
	return cmd
}

// workloadsOf returns the workloads of a network as NODE/NAME.
func workloadsOf(r overlay.NetworkRow) (names []string) {
	for _, e := range r.Endpoints {
		names = append(names, e.NodeName+"/"+e.Name)
	}
	return names
}

// confirm prompts on stderr and reports whether the answer is yes. At the end of input, it returns
// an error with the text noAnswer.
func (c *cli) confirm(question, noAnswer string) (bool, error) {
	fmt.Fprintf(c.err, "heddle: %s [y/N] ", printable(question))
	line, _ := bufio.NewReader(c.in).ReadString('\n')
	if line == "" {
		fmt.Fprintln(c.err)
		return false, errors.New(noAnswer)
	}
	answer := strings.ToLower(strings.TrimSpace(line))
	return answer == "y" || answer == "yes", nil
}
