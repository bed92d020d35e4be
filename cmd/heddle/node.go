package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func nodeKey(r overlay.NodeRow) (id, name string) { return string(r.ID), r.Name }

func nodeLabels(r overlay.NodeRow) map[string]string { return r.Labels }

func nodeCmd(c *cli) *cobra.Command {
	var services serviceFilter
	ls := list[overlay.NodeRow]{
		short: "List the cluster's nodes; * is this one",
		id:    func(r overlay.NodeRow) string { return string(r.ID) },
		columns: []column[overlay.NodeRow]{
			{"ID", func(r overlay.NodeRow, id func(string) string) string {
				if r.Self {
					return id(string(r.ID)) + " *"
				}
				return id(string(r.ID))
			}},
			text("NAME", func(r overlay.NodeRow) string { return r.Name }),
			text("ADDR", func(r overlay.NodeRow) string { return r.Addr }),
			text("ROLE", func(r overlay.NodeRow) string { return string(r.Role) }),
			text("STATUS", func(r overlay.NodeRow) string { return r.Status }),
			text("AVAILABILITY", func(r overlay.NodeRow) string { return string(r.Availability) }),
			text("MANAGER STATUS", func(r overlay.NodeRow) string { return r.ManagerStatus }),
			text("VERSION", func(r overlay.NodeRow) string { return r.Version }),
		},
		filters: map[string]matcher[overlay.NodeRow]{
			"id":   prefix(func(r overlay.NodeRow) string { return string(r.ID) }),
			"name": part(func(r overlay.NodeRow) string { return r.Name }),
			"node": named(nodeKey),
			"role": exact(func(r overlay.NodeRow) string { return string(r.Role) }),
			// node.label is Docker's name for what label means here
			"label": labelled(nodeLabels), "node.label": labelled(nodeLabels),
			"service": func(r overlay.NodeRow, v string) bool {
				return services.anyBackend(v, func(b overlay.BackendRow) bool {
					return b.NodeID == r.ID
				})
			},
		},
		before: map[string]func(context.Context, *local.Client) error{"service": services.load},
	}
	lsCmd := ls.command(c, func(ctx context.Context, cl *local.Client) ([]overlay.NodeRow, error) {
		return cl.Nodes(ctx)
	})
	inspect := inspectCmd(c, "NODE", "Show nodes as JSON",
		func(ctx context.Context, cl *local.Client, ref string) ([]overlay.NodeRow, error) {
			all, err := cl.Nodes(ctx)
			if err != nil {
				return nil, err
			}
			return one(overlay.Find("node", ref, all, nodeKey))
		})
	staleable(lsCmd, inspect)
	return group("node", "Manage the nodes of the cluster", lsCmd, inspect,
		nodeRole(c, "promote", "Make managers of workers", overlay.Manager),
		nodeRole(c, "demote", "Make workers of managers", overlay.Worker),
		nodeUpdate(c), nodeRm(c))
}

func nodeRole(c *cli, name, short string, role overlay.Role) *cobra.Command {
	cmd := &cobra.Command{Use: name + " NODE...", Short: short, Args: someArgs("NODE")}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		changed := false
		err := c.askAll(cmd, args, func(ctx context.Context, cl *local.Client, ref string) error {
			row, err := cl.UpdateNode(ctx, ref, overlay.NodeUpdate{Role: role})
			if err == nil {
				changed = true
				c.printf("%s is a %s\n", row.Name, row.Role)
			}
			return err
		})
		if changed {
			c.noteTwoManagers(cmd)
		}
		return err
	}
	return cmd
}

func nodeUpdate(c *cli) *cobra.Command {
	var u overlay.NodeUpdate
	var labels []pair[string]
	cmd := &cobra.Command{
		Use: "update NODE", Short: "Change a node's labels, what it is given to do, or where it is",
		Args: oneArg("NODE"),
		Long: `Change a node's labels, what it is given to do, or where it is.

Labels are for people and scripts: heddle node ls --filter label=rack=a4.

--availability pause: nothing can be attached. drain: its endpoints leave names and service
addresses too. Neither touches endpoints that run.

A node follows its host's addresses by itself. Where it can't know the new one, as behind a
router that translates it, give it on that node with --advertise-addr. Where all nodes have got
other addresses at once and none finds another, name some of the new ones with --nodes, on any.`,
		Example: `  heddle node update n3 --label-add rack=a4 --label-rm old
  heddle node update n3 --availability drain`,
	}
	repeated(cmd.Flags(), &labels, "label-add", "key=value", "label to set", parseLabel)
	repeated(cmd.Flags(), &u.DropLabels, "label-rm", "key", "label to take away", nonEmpty)
	word(cmd.Flags(), &u.Role, "role", "manager|worker", "what it is in the cluster", parseRole)
	word(cmd.Flags(), &u.Availability, "availability", "active|pause|drain",
		"what the node is given", parseAvailability)
	word(cmd.Flags(), &u.AdvertiseAddr, "advertise-addr", "ip|interface",
		"address by which others reach this node from now on", nonEmpty)
	wordList(cmd.Flags(), &u.Nodes, "nodes", "ip", "new addresses of other nodes",
		overlay.ParseAddr)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		u.Labels = toMap(labels)
		if !u.MovesNode() && !u.ChangesRow() {
			return usagef(cmd, "node update changes nothing without --label-add, --label-rm, --availability, --role, --advertise-addr or --nodes")
		}
		row, err := ask(c, cmd,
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
			c.printf("%s is at %s\n", row.Name, row.Addr)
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

func nodeRm(c *cli) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "rm NODE...", Aliases: []string{"remove"}, Short: "Remove nodes for good",
		Args: someArgs("NODE"),
		Long: "Remove nodes for good: each is refused from then on, and its addresses are given to\n" +
			"others. A node that is up leaves by `heddle leave` on it, or is removed with --force.",
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false,
		"remove a node that is up, or that not all others know to be removed")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.askAll(cmd, args, func(ctx context.Context, cl *local.Client, ref string) error {
			err := cl.RemoveNode(ctx, ref, force)
			if err == nil {
				c.printf("%s\n", ref)
			}
			return err
		})
	}
	return cmd
}
