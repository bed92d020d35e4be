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
		short: "List floating IPs and their active nodes", id: address, fullID: true,
		columns: []column[row]{
			text("ADDRESS", address), text("NODE", node),
			text("STANDBY", func(r row) string { return strconv.Itoa(len(r.Standby)) }),
			text("PROBLEM", addressProblem),
		},
		filters: map[string]matcher[row]{"address": exact(address), "node": exact(node)},
	}
	rm := &cobra.Command{
		Use: "rm ADDRESS...", Aliases: []string{"remove"}, Short: "Remove one or more floating IPs",
		Args: someArgs("address"),
	}
	rm.RunE = func(cmd *cobra.Command, args []string) error {
		return c.callEach(cmd, args, func(ctx context.Context, cl *local.Client, a string) error {
			err := cl.RemoveAddress(ctx, a)
			if err == nil {
				c.printf("%s\n", a)
			}
			return err
		})
	}
	return group("address", "Manage floating IPs, which fail over between nodes",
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
		Short: "Create a floating IP from an unused address on the hosts' own network",
	}
	cmd.Flags().StringVar(&a.Interface, "interface", "",
		"`name` of the host interface that serves the IP (default: the one whose subnet contains it)")
	repeatedFlag(cmd.Flags(), &labels, "node-label", "key=value",
		"use only nodes that have all of these labels", parseLabel)
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if a.Address, err = netip.ParseAddr(args[0]); err != nil {
			return usagef(cmd, "invalid address %.60q; expected an IP address such as 192.168.1.50", args[0])
		}
		a.NodeLabels = toMap(labels)
		if err := a.Validate(); err != nil {
			return usagef(cmd, "%v", err)
		}
		row, err := callDaemon(c, cmd,
			func(ctx context.Context, cl *local.Client) (overlay.FloatingRow, error) {
				return cl.CreateAddress(ctx, a)
			})
		if err != nil {
			return err
		}
		c.printf("%s\n", row.Address)
		if row.Node == "" {
			c.note("floating IP %s has no active node yet: %s", row.Address, addressProblem(row))
		}
		return nil
	}
	return cmd
}

// addressProblem returns the active node's problem or, if no node is active, each distinct problem
// that the nodes report.
func addressProblem(r overlay.FloatingRow) string {
	if r.Node != "" {
		return r.Problems[r.Node]
	}
	var problems []string
	seen := map[string]bool{}
	for _, node := range slices.Sorted(maps.Keys(r.Problems)) {
		if p := r.Problems[node]; !seen[p] {
			problems, seen[p] = append(problems, node+": "+p), true
		}
	}
	if problems == nil {
		return "the managers are choosing a node"
	}
	return strings.Join(problems, "; ")
}
