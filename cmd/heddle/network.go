package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func networkCmd(c *cli) *cobra.Command {
	networks := networkList()
	ls := networks.command(c, func(ctx context.Context, cl *local.Client) ([]overlay.NetworkRow, error) {
		return cl.Networks(ctx)
	})
	inspect := inspectCmd(c, "NETWORK", "Show details of one or more networks as JSON",
		func(ctx context.Context, cl *local.Client, ref string) ([]overlay.NetworkRow, error) {
			return singleRow(cl.Network(ctx, ref))
		})
	addStaleFlag(ls, inspect)

	return group("network", "Manage networks",
		networkCreateCmd(c), ls, inspect, networkUpdateCmd(c),
		networkConnectCmd(c), networkDisconnectCmd(c), networkRmCmd(c), networkPruneCmd(c, networks))
}

// networkList returns the columns and filters of networks.
func networkList() list[overlay.NetworkRow] {
	type row = overlay.NetworkRow
	var services serviceFilter
	return list[row]{
		short: "List networks",
		id:    func(r row) string { return string(r.ID) },
		columns: []column[row]{
			idColumn("ID", func(r row) string { return string(r.ID) }),
			text("NAME", func(r row) string { return r.Name }),
			text("DRIVER", func(r row) string { return r.Driver }),
			text("SCOPE", func(r row) string { return r.Scope }),
			text("VNI", func(r row) string {
				if r.VNI == 0 { // the driver does not use VXLAN
					return "-"
				}
				return strconv.FormatUint(uint64(r.VNI), 10)
			}),
			text("SUBNETS", func(r row) string { return cmp.Or(strings.Join(subnetsOf(r), ", "), "-") }),
			text("IN USE", formatUsage),
		},
		optional: []column[row]{
			text("ENCRYPTED", func(r row) string {
				if r.Encrypted {
					return "yes"
				}
				return ""
			}),
			text("POLICY", func(r row) string { return string(r.Policy.Mode) }),
		},
		filters: map[string]matcher[row]{
			"id":      prefix(func(r row) string { return string(r.ID) }),
			"name":    substring(func(r row) string { return r.Name }),
			"network": nameOrID(func(r row) (id, name string) { return string(r.ID), r.Name }),
			"driver":  exact(func(r row) string { return r.Driver }),
			"scope":   exact(func(r row) string { return r.Scope }),
			"label":   hasLabel(func(r row) map[string]string { return r.Labels }),
			"service": func(r row, v string) bool {
				return services.any(v, func(s overlay.ServiceRow) bool { return s.NetworkID == r.ID })
			},
			"node": func(r row, v string) bool {
				return slices.ContainsFunc(r.Participants, func(p overlay.ParticipantRow) bool {
					return isNameOrID(v, string(p.Node), p.Name)
				})
			},
		},
		preload: map[string]func(context.Context, *local.Client) error{"service": services.load},
	}
}

func subnetsOf(r overlay.NetworkRow) (subnets []string) {
	for _, cfg := range r.IPAM.Config {
		subnets = append(subnets, cfg.Subnet.String())
	}
	return subnets
}

// formatUsage returns the used and total number of addresses in the network's first address family.
func formatUsage(r overlay.NetworkRow) string {
	if len(r.IPAM.Config) == 0 {
		return "-"
	}

	var used, total uint64
	for _, cfg := range r.IPAM.Config {
		if cfg.Subnet.Addr().BitLen() == r.IPAM.Config[0].Subnet.Addr().BitLen() {
			used += cfg.InUse
			total = max(total, total+cfg.Addresses) // guards against overflow; such a total is not shown
		}
	}

	if total > 1<<32 {
		return strconv.FormatUint(used, 10)
	}
	return fmt.Sprintf("%d of %d", used, total)
}

func networkRmCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "rm NETWORK...", Aliases: []string{"remove"},
		Short: "Remove one or more unused networks", Args: someArgs("NETWORK"),
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.callEach(cmd, args, func(ctx context.Context, cl *local.Client, ref string) error {
			n, _ := cl.Network(ctx, ref) // the removal reports the same errors
			if err := cl.RemoveNetwork(ctx, ref); err != nil {
				return err
			}

			c.printf("%s\n", ref)
			if n.Policy != (overlay.PolicySummary{}) {
				c.note("warning: the policy of network %s was removed with it; a new network of that name allows all traffic until you run `heddle policy apply`", n.Name)
			}
			return nil
		})
	}
	return cmd
}
