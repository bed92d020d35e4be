package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// networkPruneCmd returns the command that removes unused networks. The managers check again on
// removal, so a network that gains an endpoint in the meantime is kept.
func networkPruneCmd(c *cli, networks list[overlay.NetworkRow]) *cobra.Command {
	var force bool
	var filters []pair[string]
	cmd := &cobra.Command{
		Use: "prune", Short: "Remove all unused networks that have no policy", Args: noArgs,
	}

	cmd.Flags().BoolVarP(&force, "force", "f", false, "do not prompt for confirmation")
	cmd.Flags().BoolVarP(&force, "yes", "y", false, "do not prompt for confirmation; same as --force")
	repeatedFlag(cmd.Flags(), &filters, "filter", "key=value",
		"remove only networks that match this filter, as in network ls", networks.parseFilter)
	networks.completeFilter(cmd)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		rows, err := callDaemon(c, cmd,
			func(ctx context.Context, cl *local.Client) ([]overlay.NetworkRow, error) {
				if err := networks.preloadFor(ctx, cl, filters); err != nil {
					return nil, err
				}
				return cl.Networks(ctx)
			})
		if err != nil {
			return err
		}

		rows = slices.DeleteFunc(rows, func(r overlay.NetworkRow) bool { return !networks.matches(r, filters) })
		unused := c.unusedNetworks(rows)
		if len(unused) == 0 {
			c.note("no unused networks to remove")
			return nil
		}

		if !force {
			yes, err := c.confirm(fmt.Sprintf("Remove the unused networks (%s)?", strings.Join(unused, ", ")),
				"nothing was removed because the prompt got no answer; use --force to skip the prompt")
			if err != nil || !yes {
				return err
			}
		}
		return c.callEach(cmd, unused, c.pruneNetwork)
	}
	return cmd
}

// unusedNetworks returns the names of the networks that can be pruned, and notes why the others cannot.
func (c *cli) unusedNetworks(rows []overlay.NetworkRow) (names []string) {
	for _, r := range rows {
		switch {
		case len(r.Endpoints) > 0:
			c.note("keeping %s: in use by %s", r.Name, overlay.Several(workloadsOf(r)))
		case r.Policy != (overlay.PolicySummary{}):
			c.note("keeping %s: it has a policy; remove both with `heddle network rm %[1]s`", r.Name)
		default:
			names = append(names, r.Name)
		}
	}
	return names
}

// pruneNetwork removes a network. It is not an error if the network is in use by now.
func (c *cli) pruneNetwork(ctx context.Context, cl *local.Client, name string) error {
	err := cl.RemoveNetwork(ctx, name)
	if overlay.KindOf(err) == overlay.InUse {
		c.note("keeping %s: %s", name, err)
		return nil
	}
	if err != nil {
		return err
	}
	c.printf("%s\n", name)
	return nil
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
