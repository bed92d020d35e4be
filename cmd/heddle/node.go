package main

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func nodeKey(r overlay.NodeRow) (id, name string) { return string(r.ID), r.Name }

func nodeLabels(r overlay.NodeRow) map[string]string { return r.Labels }

func nodeCmd(c *cli) *cobra.Command {
	ls := nodeLsCmd(c)
	inspect := inspectCmd(c, "NODE", "Show details of one or more nodes as JSON",
		func(ctx context.Context, cl *local.Client, ref string) ([]overlay.NodeRow, error) {
			all, err := cl.Nodes(ctx)
			if err != nil {
				return nil, err
			}
			return singleRow(overlay.Find("node", ref, all, nodeKey))
		})
	addStaleFlag(ls, inspect)

	return group("node", "Manage nodes", ls, inspect,
		nodeRoleCmd(c, "promote", "Promote workers to managers", overlay.Manager),
		nodeRoleCmd(c, "demote", "Demote managers to workers", overlay.Worker),
		nodeDrainCmd(c), nodeActivateCmd(c), nodeUpdateCmd(c), nodeRmCmd(c))
}

func nodeLsCmd(c *cli) *cobra.Command {
	type row = overlay.NodeRow
	var services serviceFilter
	markedID := func(r row, formatID func(string) string) string {
		if r.Self {
			return formatID(string(r.ID)) + " *"
		}
		return formatID(string(r.ID))
	}

	ls := list[row]{
		short: "List the nodes in the cluster (* marks this node)",
		id:    func(r row) string { return string(r.ID) },
		columns: []column[row]{
			{header: "ID", cell: markedID},
			text("NAME", func(r row) string { return r.Name }),
			text("ADDR", advertisedAddr),
			text("ROLE", func(r row) string { return string(r.Role) }),
			text("STATUS", func(r row) string { return r.Status }),
			text("AVAILABILITY", func(r row) string { return string(r.Availability) }),
			text("MANAGER STATUS", func(r row) string { return r.ManagerStatus }),
			text("VERSION", func(r row) string { return r.Version }),
		},
		optional: []column[row]{
			text("EPHEMERAL", func(r row) string { return r.Labels[overlay.LabelEphemeral] }),
			text("REMOVAL", c.formatRemoval),
			text("ANNOUNCED", c.formatAnnounced),
		},
		filters: map[string]matcher[row]{
			"id":         prefix(func(r row) string { return string(r.ID) }),
			"name":       substring(func(r row) string { return r.Name }),
			"node":       nameOrID(nodeKey),
			"role":       exact(func(r row) string { return string(r.Role) }),
			"status":     exact(func(r row) string { return r.Status }),
			"label":      hasLabel(nodeLabels),
			"node.label": hasLabel(nodeLabels), // Docker's name
			"service": func(r row, v string) bool {
				return services.anyBackend(v, func(b overlay.BackendRow) bool { return b.NodeID == r.ID })
			},
		},
		preload: map[string]func(context.Context, *local.Client) error{"service": services.load},
	}
	return ls.command(c, func(ctx context.Context, cl *local.Client) ([]row, error) { return cl.Nodes(ctx) })
}

func nodeRoleCmd(c *cli, name, short string, role overlay.Role) *cobra.Command {
	cmd := &cobra.Command{Use: name + " NODE...", Short: short, Args: someArgs("NODE")}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		changed := false
		err := c.callEach(cmd, args, func(ctx context.Context, cl *local.Client, ref string) error {
			row, err := cl.UpdateNode(ctx, ref, overlay.NodeUpdate{Role: role})
			if err != nil {
				return err
			}
			changed = true
			c.printf("%s is now a %s\n", row.Name, row.Role)
			return nil
		})
		if changed {
			c.noteTwoManagers(cmd)
		}
		return err
	}
	return cmd
}

func nodeUpdateCmd(c *cli) *cobra.Command {
	var u overlay.NodeUpdate
	var labels []pair[string]
	var hosts []string
	cmd := &cobra.Command{
		Use: "update NODE", Short: "Update a node's labels, role, availability or address",
		Args: oneArg("NODE"),
		Long: `Update a node's labels, role, availability or address.

Use labels to select nodes, as in "heddle node ls --filter label=rack=a4".

With --availability pause, no new workloads can be attached on the node. With
drain, its endpoints are also removed from DNS and from load balancing. Neither
detaches running workloads. To also wait for the effect, use "heddle node drain"
and "heddle node activate".

A node detects changes to its host's addresses automatically. If it cannot, for
example behind NAT, run this command on that node with --advertise-addr. If all
nodes changed address at once and cannot find each other, run it on any node and
give some of the new addresses or DNS names with --nodes.`,
		Example: `  heddle node update n3 --label-add rack=a4 --label-rm old
  heddle node update n3 --availability drain`,
	}

	fs := cmd.Flags()
	repeatedFlag(fs, &labels, "label-add", "key=value", "add or update a label", parseLabel)
	repeatedFlag(fs, &u.DropLabels, "label-rm", "key", "remove a label", nonEmpty)
	trimmedFlag(fs, &u.Role, "role", "manager|worker", "role of the node", parseRole)
	trimmedFlag(fs, &u.Availability, "availability", "active|pause|drain",
		"availability of the node", parseAvailability)
	trimmedFlag(fs, &u.AdvertiseAddr, "advertise-addr", "ip|interface|name",
		"new address or DNS name that other nodes use to reach this node", nonEmpty)
	listFlag(fs, &hosts, "nodes", "ip|name", "new addresses or DNS names of other nodes, if all of them changed at once",
		parseHost)
	addAlias(fs, "label-add", "label")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		u.Labels = toMap(labels)
		u.Nodes, u.NodeHosts = splitHosts(hosts)
		if !u.MovesNode() && !u.ChangesRow() {
			return usagef(cmd, "node update requires at least one of --label-add, --label-rm, --availability, --role, --advertise-addr or --nodes")
		}

		row, err := callDaemon(c, cmd,
			func(ctx context.Context, cl *local.Client) (overlay.NodeRow, error) {
				return cl.UpdateNode(ctx, args[0], u)
			})
		if err != nil {
			return err
		}

		switch {
		case u.Availability != "":
			c.printf("%s has availability %s\n", row.Name, row.Availability)
		case u.MovesNode():
			c.printf("%s now advertises %s\n", row.Name, advertisedAddr(row))
		default:
			c.printf("%s\n", row.Name)
		}
		if u.Role != "" {
			c.noteTwoManagers(cmd)
		}
		return nil
	}
	return cmd
}

// advertisedAddr returns the address of a node's control port, by name if the node advertises one.
func advertisedAddr(row overlay.NodeRow) string {
	addr, err := netip.ParseAddrPort(row.Addr)
	if err != nil || row.Host == "" {
		return row.Addr
	}
	return fmt.Sprintf("%s:%d", row.Host, addr.Port())
}

// parseHost accepts an IP address or a DNS name.
func parseHost(option, s string) (string, error) {
	if _, err := overlay.ParseAddr(option, s); err != nil && !overlay.IsHostName(s) {
		return "", overlay.Errorf(overlay.Invalid,
			"invalid %s %q: use an IP address such as 10.20.0.5 or fd00:20::5, or a DNS name", option, s)
	}
	return s, nil
}

// splitHosts separates IP addresses from DNS names.
func splitHosts(hosts []string) (addrs []netip.Addr, names []string) {
	for _, host := range hosts {
		if a, err := netip.ParseAddr(host); err == nil {
			addrs = append(addrs, a.Unmap())
		} else {
			names = append(names, host)
		}
	}
	return addrs, names
}

func nodeRmCmd(c *cli) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "rm NODE...", Aliases: []string{"remove"}, Short: "Remove one or more nodes from the cluster",
		Args: someArgs("NODE"),
		Long: `Permanently remove nodes from the cluster. A removed node can no longer connect,
and its addresses are given to other nodes. To remove a node that is up, run
"heddle leave" on it, or use --force.`,
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false,
		"remove a node even if it is up, or if not all other nodes have learned of its removal")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		removed := false
		err := c.removeEach(cmd, args, func(cl *local.Client, ctx context.Context, ref string) error {
			err := cl.RemoveNode(ctx, ref, force)
			removed = removed || err == nil
			return err
		})
		if removed {
			c.noteTwoManagers(cmd)
		}
		return err
	}
	return cmd
}
