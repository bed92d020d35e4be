package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func networkUpdate(c *cli) *cobra.Command {
	var f createFlags
	var drop []string
	var name string
	var allow, disallow overlay.Allowance
	cmd := &cobra.Command{
		Use:   "update NETWORK",
		Short: "Change a network's name, labels or subnets, and what its workloads can be allowed",
		Args:  oneArg("NETWORK"),
		Long: `Change a network's name or labels, add subnets to it, or say what its workloads can be allowed
beside their own addresses. Endpoints that stand keep their addresses; later ones get theirs from
the first subnet that has one.`,
		Example: `  heddle network update blue --label team=a --label-rm old
  heddle network update blue --subnet 10.21.0.0/16
  heddle network update blue --allow-address 10.20.0.50 --allow-source 192.168.50.0/24`,
	}
	fs := cmd.Flags()
	word(fs, &name, "name", "name", "name to have from now on", parseName("network"))
	repeated(fs, &f.labels, "label", "key=value", "label to set", parseLabel)
	repeated(fs, &drop, "label-rm", "key", "label to take away", nonEmpty)
	f.addressFlags(fs)
	allowFlags(fs, &allow, "",
		"address of a subnet that workloads can have beside their own from now on",
		"subnet outside of the network for which workloads can route from now on")
	allowFlags(fs, &disallow, "-rm", "address that workloads can have no more",
		"subnet for which workloads can route no more")
	f.parentFlag(fs)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		spec := overlay.NetworkSpec{}
		if err := f.place(&spec); err != nil {
			return usage(cmd, err)
		}
		u := overlay.NetworkUpdate{
			Name: name, Labels: toMap(f.labels), DropLabels: drop, Subnets: spec.Subnets,
			Parents: toMap(f.parents), Allow: allow, Disallow: disallow,
		}
		if u.Name == "" && len(u.Labels)+len(u.DropLabels)+len(u.Subnets)+len(u.Parents) == 0 &&
			u.Allow.IsZero() && u.Disallow.IsZero() {
			return usagef(cmd, "network update changes nothing without --name, --label, --label-rm, --subnet, --parent, --allow-address or --allow-source")
		}
		row, err := ask(c, cmd,
			func(ctx context.Context, cl *local.Client) (overlay.NetworkRow, error) {
				return cl.UpdateNetwork(ctx, args[0], u)
			})
		if err != nil {
			return err
		}
		c.printf("%s\n", row.Name)
		for _, n := range slices.Concat(f.notes, row.Notes) {
			c.note("note: %s", n)
		}
		return nil
	}
	return cmd
}
