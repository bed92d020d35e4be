package main

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func addressCmd(c *cli) *cobra.Command {
	type row = overlay.FloatingRow
	address := func(r row) string { return r.Address.String() }
	node := func(r row) string { return r.Node }
	ls := list[row]{
		short: "List the floating addresses, and who holds them", id: address, wholeID: true,
		columns: []column[row]{
			text("ADDRESS", address), text("NODE", node),
			text("STANDBY", func(r row) string { return strconv.Itoa(len(r.Standby)) }),
			text("PROBLEM", addressProblem),
		},
		filters: map[string]matcher[row]{"address": exact(address), "node": exact(node)},
	}
	rm := &cobra.Command{
		Use: "rm ADDRESS...", Aliases: []string{"remove"}, Short: "Remove floating addresses",
		Args: someArgs("address"),
	}
	rm.RunE = func(cmd *cobra.Command, args []string) error {
		return c.askAll(cmd, args, func(ctx context.Context, cl *local.Client, a string) error {
			err := cl.RemoveAddress(ctx, a)
			if err == nil {
				c.printf("%s\n", a)
			}
			return err
		})
	}
	return group("address", "Manage floating addresses, which move to a node that works",
		addressCreateCmd(c),
		ls.command(c, func(ctx context.Context, cl *local.Client) ([]row, error) {
			return cl.Addresses(ctx)
		}), rm)
}

func addressCreateCmd(c *cli) *cobra.Command {
	var a overlay.FloatingAddress
	var labels []pair[string]
	cmd := &cobra.Command{
		Use: "create ADDRESS", Args: oneArg("address"),
		Short: "Have one node at a time answer for a free address of the hosts' own network",
	}
	cmd.Flags().StringVar(&a.Interface, "interface", "",
		"`name` of the link on which nodes answer; default the one in whose subnet the address is")
	repeated(cmd.Flags(), &labels, "node-label", "key=value",
		"label of the nodes that may hold it; of several all", parseLabel)
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if a.Address, err = netip.ParseAddr(args[0]); err != nil {
			return usagef(cmd, "%.60q is no address; write it as 192.168.1.50", args[0])
		}
		a.NodeLabels = toMap(labels)
		if err := a.Validate(); err != nil {
			return usagef(cmd, "%v", err)
		}
		row, err := ask(c, cmd,
			func(ctx context.Context, cl *local.Client) (overlay.FloatingRow, error) {
				return cl.CreateAddress(ctx, a)
			})
		if err != nil {
			return err
		}
		c.printf("%s\n", row.Address)
		if row.Node == "" {
			c.note("no node holds %s yet: %s", row.Address, addressProblem(row))
		}
		return nil
	}
	return cmd
}

// addressProblem is what disturbs the holder or, without one, each reason of the nodes once.
func addressProblem(r overlay.FloatingRow) string {
	if r.Node != "" {
		return r.Problems[r.Node]
	}
	var said []string
	seen := map[string]bool{}
	for _, node := range slices.Sorted(maps.Keys(r.Problems)) {
		if p := r.Problems[node]; !seen[p] {
			said, seen[p] = append(said, node+": "+p), true
		}
	}
	if said == nil {
		return "the managers are choosing a node"
	}
	return strings.Join(said, "; ")
}
