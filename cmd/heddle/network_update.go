package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func networkUpdateCmd(c *cli) *cobra.Command {
	var f networkFlags
	var dropLabels []string
	var name string
	var allow, disallow overlay.Allowance
	cmd := &cobra.Command{
		Use:   "update NETWORK",
		Short: "Update a network's name, labels, subnets, multicast or allowed addresses",
		Args:  oneArg("NETWORK"),
		Long: `Rename a network, change its labels, add subnets, turn multicast on or off, or
change which additional addresses its workloads may use. Existing endpoints keep
their addresses. New endpoints get theirs from the first subnet that has one
free.`,
		Example: `  heddle network update blue --label team=a --label-rm old
  heddle network update blue --subnet 10.21.0.0/16
  heddle network update blue --multicast
  heddle network update blue --allow-address 10.20.0.50 --allow-source 192.168.50.0/24`,
	}

	fs := cmd.Flags()
	trimmedFlag(fs, &name, "name", "name", "rename the network", parseName("network"))
	repeatedFlag(fs, &f.labels, "label", "key=value", "add or update a label", parseLabel)
	repeatedFlag(fs, &dropLabels, "label-rm", "key", "remove a label", nonEmpty)
	f.addSubnetFlags(fs)
	allowFlags(fs, &allow, "",
		"allow workloads to use this IP in a subnet as an additional address",
		"allow workloads to route for this external subnet")
	allowFlags(fs, &disallow, "-rm", "stop allowing workloads to use this additional address",
		"stop allowing workloads to route for this subnet")
	f.addParentFlag(fs)
	f.multicast.add(fs,
		"carry multicast and broadcast between the nodes of an overlay network; --multicast=false turns that off")
	for _, name := range []string{"label", "subnet", "allow-address", "allow-source"} {
		addAlias(fs, name, name+"-add")
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		spec := overlay.NetworkSpec{}
		if err := f.setSubnets(&spec); err != nil {
			return usage(cmd, err)
		}
		u := overlay.NetworkUpdate{
			Name:       name,
			Labels:     toMap(f.labels),
			DropLabels: dropLabels,
			Subnets:    spec.Subnets,
			Parents:    toMap(f.parents),
			Allow:      allow,
			Disallow:   disallow,
			Multicast:  f.multicast.update(),
		}
		if isEmptyNetworkUpdate(u) {
			return usagef(cmd, "network update requires at least one of --name, --label, --label-rm, --subnet, --parent, --multicast, --multicast-rate, --allow-address or --allow-source")
		}

		row, err := callDaemon(c, cmd,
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

func isEmptyNetworkUpdate(u overlay.NetworkUpdate) bool {
	return u.Name == "" &&
		len(u.Labels) == 0 && len(u.DropLabels) == 0 &&
		len(u.Subnets) == 0 && len(u.Parents) == 0 &&
		u.Allow.IsZero() && u.Disallow.IsZero() &&
		u.Multicast == overlay.MulticastUpdate{}
}
