package main

import (
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func detachCmd(c *cli) *cobra.Command {
	var r overlay.DetachRequest
	var networks []string
	cmd := &cobra.Command{
		Use: "detach NAME", Short: "Take a workload off its networks", Args: oneArg("NAME"),
		Long: `Take a workload off its networks. What is in a service leaves first: when the other nodes send
it nothing new, its connections have a grace, and it goes when the last of them has ended. A
second detach with a shorter grace cuts that short.`,
	}
	repeated(cmd.Flags(), &networks, "network", "network",
		"network to leave, by name or ID; default all", trimmed(nonEmpty))
	addGrace(cmd, &r.Grace)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		r.Name = args[0]
		if len(networks) == 0 {
			networks = []string{""}
		}
		var failures []error
		for _, r.Network = range unique(networks) {
			failures = append(failures, c.detach(cmd, r))
		}
		err := errors.Join(failures...)
		if err == nil {
			c.printf("%s\n", r.Name)
		}
		return err
	}
	return cmd
}

func addGrace(cmd *cobra.Command, to **time.Duration) {
	word(cmd.Flags(), to, "grace", "time", "how long connections of what is in a service may last; 0 for none, default 10s", func(option, s string) (*time.Duration, error) {
		d, err := time.ParseDuration(s)
		if err != nil {
			return nil, overlay.Errorf(overlay.Invalid, "%s %q is no time; write it as 30s or 2m",
				option, s)
		}
		return &d, overlay.DetachRequest{Grace: &d}.Validate()
	})
}

// detach takes a workload off, and tells who may still send to it.
func (c *cli) detach(cmd *cobra.Command, r overlay.DetachRequest) error {
	reply, err := send(c, cmd, (*local.Client).Detach, r)
	for _, node := range reply.Silent {
		c.note("warning: node %s has not acknowledged in time that %s leaves; it may have sent it new connections", node, r.Name)
	}
	return err
}
