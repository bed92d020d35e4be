package main

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/plugin/overrides"
)

func endpointUpdateCmd(c *cli) *cobra.Command {
	var limits overlay.BandwidthUpdate
	var tags overlay.TagRequest
	var network string
	cmd := &cobra.Command{
		Use: "update NAME", Short: "Change the tags or bandwidth limits of a workload on this node", Args: oneArg("NAME"),
		Long: `Change the tags or bandwidth limits of a running workload on this node. It keeps
its addresses, and the tags and limits that you omit. Its connections stay open,
unless the network's policy does not allow them with the new tags.

A container keeps the change until it is removed, also when it restarts.`,
		Example: `  heddle endpoint update web --tag-add prod --tag-rm canary
  heddle endpoint update web --rate-in 50mbit --rate-out 10mbit
  heddle endpoint update web --network blue --rate-out unlimited`,
	}

	fs := cmd.Flags()
	bandwidthFlags(fs, &limits)
	listFlag(fs, &tags.Add, "tag-add", "name", "add a tag by which network policies select the workload", parseTag)
	listFlag(fs, &tags.Remove, "tag-rm", "name", "remove a tag", parseTag)
	trimmedFlag(fs, &network, "network", "network",
		"change only the endpoint in this network, by name or ID (default: all of the workload's networks)", nonEmpty)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		hasTags, hasLimits := len(tags.Add)+len(tags.Remove) > 0, limits != overlay.BandwidthUpdate{}
		if !hasTags && !hasLimits {
			return usagef(cmd, "endpoint update requires --tag-add, --tag-rm, --rate-in or --rate-out")
		}

		return c.onLocalWorkload(cmd, args[0], func(w naming.Workload) error {
			tags.Name, tags.Network = w.Name, cmp.Or(network, string(w.Network))
			if hasTags {
				if err := c.changeTags(cmd, tags); err != nil || !hasLimits {
					return err
				}
			}
			return c.changeLimits(cmd, tags.Name, tags.Network, limits)
		})
	}
	return cmd
}

// changeTags changes a local workload's tags, and prints the result.
func (c *cli) changeTags(cmd *cobra.Command, r overlay.TagRequest) error {
	reply, err := send(c, cmd, (*local.Client).UpdateTags, r)
	for _, e := range reply.Endpoints {
		all := strings.Join(slices.Concat(e.Tags, e.IgnoredTags), ", ")
		c.printf("%s in %s: tags %s\n", e.Name, e.NetworkName, cmp.Or(all, "(none)"))
		if len(e.IgnoredTags) > 0 {
			c.note("warning: no rule grants %s anything for these tags, because the policy of network %s does not let this node assign them: %s",
				e.Name, e.NetworkName, overlay.Several(e.IgnoredTags))
		}
	}

	if len(reply.Silent) > 0 {
		c.note("warning: these nodes have not acknowledged the change yet, and use the previous tags of %s until they do: %s",
			r.Name, overlay.Several(reply.Silent))
	}
	return err
}

// changeLimits changes a local workload's bandwidth limits, and prints the result.
func (c *cli) changeLimits(cmd *cobra.Command, name, network string, update overlay.BandwidthUpdate) error {
	updated, err := callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) ([]overlay.AttachReply, error) {
		cl.Replied = nil // see below
		return updateBandwidth(ctx, cl, name, network, update)
	})

	for _, reply := range updated {
		e := reply.Endpoint
		c.printf("%s in %s: %s\n", e.Name, e.NetworkName, e.Bandwidth)

		// The other warnings are about the options that a repeated attach omits.
		if unsaved := overrides.UnsavedWarning(e.Name); slices.Contains(reply.Warnings, unsaved) {
			c.note("warning: %s", unsaved)
		}
	}
	return err
}
