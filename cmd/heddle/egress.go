package main

import (
	"cmp"
	"context"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func egressCmd(c *cli) *cobra.Command {
	inspect := inspectCmd(c, "NAME", "Show details of one or more egress IPs",
		func(ctx context.Context, cl *local.Client, name string) ([]overlay.EgressIPRow, error) {
			return singleRow(cl.EgressIP(ctx, name))
		})
	return group("egress", "Manage egress IPs, which give workloads a fixed source address",
		egressCreateCmd(c), egressLsCmd(c), inspect, egressRmCmd(c))
}

func egressLsCmd(c *cli) *cobra.Command {
	type row = overlay.EgressIPRow
	name := func(r row) string { return r.Name }
	network := func(r row) string { return r.Network }

	ls := list[row]{
		short:  "List egress IPs and their gateways",
		id:     name,
		fullID: true,
		columns: []column[row]{
			text("NAME", name),
			text("NETWORK", network),
			text("ADDRESS", func(r row) string { return joinCellOr(r.Addresses, "(the gateway's)") }),
			text("GATEWAY", func(r row) string { return strings.Join(r.Gateways, ", ") }),
			text("TAGS", func(r row) string { return cmp.Or(strings.Join(r.Tags, ", "), "*") }),
			text("TO", func(r row) string { return joinCellOr(r.To, "*") }),
		},
		optional: []column[row]{
			text("PROBLEM", func(r row) string { return r.Problem }),
			text("BYPASSED BY", func(r row) string { return strings.Join(r.Bypassing, ", ") }),
		},
		filters: map[string]matcher[row]{"name": substring(name), "network": exact(network)},
	}
	return ls.command(c, func(ctx context.Context, cl *local.Client) ([]row, error) { return cl.EgressIPs(ctx) })
}

func egressCreateCmd(c *cli) *cobra.Command {
	var r overlay.EgressIPRequest
	cmd := &cobra.Command{
		Use: "create NAME --network NETWORK (--address IP | --node NODE)", Args: oneArg("name"),
		Short: "Make workloads appear outside the cluster with one source address",
	}

	fs := cmd.Flags()
	valueFlag(fs, &r.Network, "network", "name", "overlay network of the workloads", nonEmpty)
	listFlag(fs, &r.Addresses, "address", "IP",
		"source address, one for each family: a floating IP, which is created if necessary, or an address of --node",
		overlay.ParseAddr)
	valueFlag(fs, &r.Node, "node", "name",
		"use this node as the gateway instead of a floating IP, as on clouds", nonEmpty)
	listFlag(fs, &r.Tags, "tag", "tag", "select only workloads with one of these tags (default: all)", nonEmpty)
	listFlag(fs, &r.To, "to", "CIDR", "select only traffic to these destinations (default: all)", parseDestination)
	addIfNotExists(cmd, "egress IP")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		r.Name = args[0]
		if r.Network == "" {
			return usagef(cmd, "--network is required")
		}
		if err := r.Validate(); err != nil {
			return usagef(cmd, "%v", err)
		}

		row, _, err := egressIPCreation(r).run(c, cmd)
		if err != nil {
			return err
		}

		c.printf("%s\n", row.Name)
		if row.Problem != "" {
			c.note("egress IP %s drops its traffic for now: %s", row.Name, row.Problem)
		}
		if len(row.Bypassing) > 0 {
			c.note("warning: egress IP %s is bypassed by %s, whose outbound traffic leaves through another network; give network %s the highest --gw-priority there",
				row.Name, overlay.Several(row.Bypassing), row.Network)
		}
		return nil
	}
	return cmd
}

// parseDestination parses a subnet or a single address.
func parseDestination(option, s string) (netip.Prefix, error) {
	if a, err := overlay.ParseAddr(option, s); err == nil {
		return netip.PrefixFrom(a, a.BitLen()), nil
	}
	return overlay.ParsePrefix(option, s)
}

func egressRmCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "rm NAME...", Aliases: []string{"remove"}, Args: someArgs("name"),
		Short: "Remove one or more egress IPs, but not their floating IPs",
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.removeEach(cmd, args, (*local.Client).RemoveEgressIP)
	}
	return cmd
}
