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
	inspect := inspectCmd(c, "ADDRESS", "Show details of one or more floating IPs as JSON",
		func(ctx context.Context, cl *local.Client, ref string) ([]overlay.FloatingRow, error) {
			addr, err := overlay.ParseAddr("address", ref)
			if err != nil {
				return nil, err
			}
			return singleRow(findFloatingIP(ctx, cl, addr))
		})
	return group("address", "Manage floating IPs, which fail over between nodes",
		addressCreateCmd(c), addressLsCmd(c), inspect, addressRmCmd(c))
}

func findFloatingIP(ctx context.Context, cl *local.Client, addr netip.Addr) (overlay.FloatingRow, error) {
	all, err := cl.Addresses(ctx)
	if err != nil {
		return overlay.FloatingRow{}, err
	}

	row, err := firstMatch(all, func(r overlay.FloatingRow) bool { return r.Address == addr })
	if err != nil {
		err = overlay.Errorf(overlay.NotFound, "floating IP %s not found; see `heddle address ls`", addr)
	}
	return row, err
}

func addressLsCmd(c *cli) *cobra.Command {
	type row = overlay.FloatingRow
	address := func(r row) string { return r.Address.String() }
	node := func(r row) string { return r.Node }

	ls := list[row]{
		short:  "List floating IPs and their active nodes",
		id:     address,
		fullID: true,
		columns: []column[row]{
			text("ADDRESS", address),
			text("NODE", node),
			text("STANDBY", func(r row) string { return strconv.Itoa(len(r.Standby)) }),
			text("PROBLEM", addressProblem),
		},
		filters: map[string]matcher[row]{"address": exact(address), "node": exact(node)},
	}
	return ls.command(c, func(ctx context.Context, cl *local.Client) ([]row, error) {
		return cl.Addresses(ctx)
	})
}

func addressRmCmd(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:     "rm ADDRESS...",
		Aliases: []string{"remove"},
		Short:   "Remove one or more floating IPs",
		Args:    someArgs("address"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.removeEach(cmd, args, (*local.Client).RemoveAddress)
		},
	}
}

func addressCreateCmd(c *cli) *cobra.Command {
	var floating overlay.FloatingAddress
	var labels []pair[string]
	cmd := &cobra.Command{
		Use: "create ADDRESS", Args: oneArg("address"),
		Short: "Create a floating IP from an unused address on the hosts' own network",
	}

	cmd.Flags().StringVar(&floating.Interface, "interface", "",
		"`name` of the host interface that serves the IP (default: the one whose subnet contains it)")
	repeatedFlag(cmd.Flags(), &labels, "node-label", "key=value",
		"use only nodes that have all of these labels", parseLabel)
	addIfNotExists(cmd, "floating IP")

	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if floating.Address, err = netip.ParseAddr(args[0]); err != nil {
			return usagef(cmd, "invalid address %.60q; expected an IP address such as 192.168.1.50", args[0])
		}
		floating.NodeLabels = toMap(labels)
		if err := floating.Validate(); err != nil {
			return usagef(cmd, "%v", err)
		}

		row, _, err := floatingIPCreation(floating).run(c, cmd)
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
		problem := r.Problems[node]
		if !seen[problem] {
			seen[problem] = true
			problems = append(problems, node+": "+problem)
		}
	}
	if problems == nil {
		return "the managers are choosing a node"
	}
	return strings.Join(problems, "; ")
}
