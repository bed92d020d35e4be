package main

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/duration"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/naming"
)

func detachCmd(c *cli) *cobra.Command {
	var r overlay.DetachRequest
	var networks []string
	cmd := &cobra.Command{
		Use: "detach NAME", Short: "Detach a workload from its networks", Args: oneArg("NAME"),
		Long: `Detach a workload from all of its networks, or from those given with --network.
An endpoint's ID or address, or NAME.NETWORK, selects only that network.

A service backend is drained first. The other nodes stop sending it new
connections, and it is detached when its last connection closes or the grace
period ends. To cut the wait short, run detach again with a shorter --grace.`,
	}

	repeatedFlag(cmd.Flags(), &networks, "network", "network",
		"network to detach from, by name or ID; all networks if omitted", trimmed(nonEmpty))
	addGraceFlag(cmd, &r.Grace)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(networks) == 0 {
			networks = []string{""}
		}

		var failures []error
		ref := args[0]
		for _, network := range unique(networks) {
			err := c.onLocalWorkload(cmd, ref, func(w naming.Workload) error {
				ref = w.Name // an ID or address disappears with its endpoint
				r.Name = w.Name
				r.Network = cmp.Or(network, string(w.Network))
				return c.detach(cmd, r)
			})
			failures = append(failures, err)
		}
		if err := errors.Join(failures...); err != nil {
			return err
		}

		c.printf("%s\n", r.Name)
		return nil
	}
	return cmd
}

func addGraceFlag(cmd *cobra.Command, to **time.Duration) {
	trimmedFlag(cmd.Flags(), to, "grace", "time",
		"how long to wait for a service backend's connections to close; 0 does not wait (default 10s)", parseGrace)
}

func parseGrace(option, s string) (*time.Duration, error) {
	d, err := duration.Parse(s)
	if err != nil {
		return nil, overlay.Errorf(overlay.Invalid, "invalid %s %q: expected a duration such as 30s or 2m",
			option, s)
	}
	return &d, overlay.DetachRequest{Grace: &d}.Validate()
}

// detach detaches a workload and warns about nodes that may still send traffic to it.
func (c *cli) detach(cmd *cobra.Command, r overlay.DetachRequest) error {
	reply, err := send(c, cmd, (*local.Client).Detach, r)
	if len(reply.Silent) == 1 {
		c.note("warning: node %s did not acknowledge the detach of %s in time, and may have sent it new connections",
			reply.Silent[0], r.Name)
	} else if len(reply.Silent) > 1 {
		c.note("warning: %d nodes did not acknowledge the detach of %s in time, and may have sent it new connections: %s",
			len(reply.Silent), r.Name, overlay.Several(slices.Sorted(slices.Values(reply.Silent))))
	}
	return err
}
