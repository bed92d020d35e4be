package main

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

func bandwidthFlags(fs *pflag.FlagSet, to *overlay.BandwidthUpdate) {
	trimmedFlag(fs, &to.In, "rate-in", "rate",
		"limit the bandwidth that the workload receives in each network, such as 50mbit, or unlimited", parseLimit)
	trimmedFlag(fs, &to.Out, "rate-out", "rate",
		"limit the bandwidth that the workload sends in each network, such as 10mbit, or unlimited", parseLimit)
}

func parseLimit(option, s string) (*overlay.Limit, error) {
	rate, err := overlay.ParseRate(option, s)
	return &overlay.Limit{Rate: rate}, err
}

// formatLimit returns a limit's rate, or "" if there is no limit.
func formatLimit(l overlay.Limit) string {
	if l.Rate == 0 {
		return ""
	}
	return l.Rate.String()
}

func endpointUpdateCmd(c *cli) *cobra.Command {
	var update overlay.BandwidthUpdate
	var network string
	cmd := &cobra.Command{
		Use: "update NAME", Short: "Change the bandwidth limits of a workload on this node", Args: oneArg("NAME"),
		Long: `Change the bandwidth limits of a running workload on this node. Its connections
stay open. A direction that you omit keeps its limit.`,
		Example: `  heddle endpoint update web --rate-in 50mbit --rate-out 10mbit
  heddle endpoint update web --network blue --rate-out unlimited`,
	}

	bandwidthFlags(cmd.Flags(), &update)
	trimmedFlag(cmd.Flags(), &network, "network", "network",
		"change only the endpoint in this network, by name or ID (default: all of the workload's networks)", nonEmpty)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if update == (overlay.BandwidthUpdate{}) {
			return usagef(cmd, "endpoint update requires --rate-in or --rate-out")
		}

		var updated []overlay.Endpoint
		err := c.onLocalWorkload(cmd, args[0], func(w naming.Workload) (err error) {
			updated, err = callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) ([]overlay.Endpoint, error) {
				return updateBandwidth(ctx, cl, w.Name, cmp.Or(network, string(w.Network)), update)
			})
			return err
		})

		for _, e := range updated {
			c.printf("%s in %s: %s\n", e.Name, e.NetworkName, e.Bandwidth)
			byRuntime := e.Labels[docker.LabelEndpoint] != "" || e.Labels[plugin.LabelContainer] != ""
			if byRuntime {
				c.note("warning: this change lasts until container %s restarts, because its runtime attached it to %s; to keep it, set the limits in the runtime too",
					e.Name, e.NetworkName)
			}
		}
		return err
	}
	return cmd
}

// updateBandwidth changes the limits of a local workload in one network, or in all if network is "".
// It returns the endpoints that it has changed, even after an error.
func updateBandwidth(
	ctx context.Context, cl *local.Client, name, network string, update overlay.BandwidthUpdate,
) (updated []overlay.Endpoint, err error) {
	all, err := cl.Endpoints(ctx, true)
	if err != nil {
		return nil, err
	}
	targets, err := endpointsToLimit(all, name, network)
	if err != nil {
		return nil, err
	}

	for _, e := range targets {
		reply, err := cl.Attach(ctx, overlay.AttachRequest{
			Name:      name,
			Network:   string(e.NetworkID),
			Connect:   true,
			Bandwidth: update,
		})
		if err != nil {
			return updated, err
		}
		updated = append(updated, reply.Endpoint)
	}
	return updated, nil
}

// endpointsToLimit returns a running workload's endpoint in one network, or in all if network is "".
func endpointsToLimit(all []overlay.Endpoint, name, network string) ([]overlay.Endpoint, error) {
	var own, byName, byID []overlay.Endpoint
	for _, e := range all {
		if e.Name != name || e.State == overlay.EndpointLost {
			continue
		}
		own = append(own, e)
		if network == "" || e.NetworkName == network {
			byName = append(byName, e)
		} else if strings.HasPrefix(string(e.NetworkID), network) {
			byID = append(byID, e)
		}
	}

	switch {
	case len(own) == 0:
		return nil, overlay.Errorf(overlay.NotFound, "workload %q is not running on this node; run the command on its node, which `heddle endpoint ls` shows", name)
	case own[0].Device != nil:
		return nil, overlay.Errorf(overlay.Invalid, "%s is a device, which cannot have bandwidth limits; limit the workloads that it connects to instead", name)
	case len(byName) == 0 && len(byID) != 1:
		return nil, overlay.Errorf(overlay.NotFound, "workload %s is not attached to network %q; `heddle endpoint ls --local` lists its networks", name, network)
	case len(byName) == 0:
		return byID, nil
	}
	return byName, nil
}
