package main

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/policy"
)

func policySuggestCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "suggest NETWORK", Args: oneArg("network"),
		Short: "Draft a policy that allows the traffic observed in a network",
		Long: `Print the network's policy in enforce mode, with additional rules for all logged
flows and established TCP connections that it does not allow. Nothing is applied.

Flows are logged only if the network has a policy, so first apply one with the
line mode = "audit" and let the application run. Review the draft: it allows
unwanted traffic too. Warnings say where it is broader than what was observed.`,
		Example: "  heddle policy suggest blue > blue.toml",
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var network overlay.Network
		report, err := callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) (r flows.Report, err error) {
			if network, err = networkWithPolicy(ctx, cl, args[0]); err != nil {
				return r, err
			}
			return cl.Flows(ctx, flows.Query{Network: string(network.ID), Established: true})
		})
		if err != nil {
			return err
		}

		draft, err := flows.Suggest(network, report.Flows)
		if err != nil {
			return fmt.Errorf("cannot draft a policy for network %s: %w", network.Name, err)
		}

		c.noteGaps(report, flows.Report{})
		switch {
		case network.Policy == nil:
			c.note("warning: network %s has no policy, so only its established TCP connections were observed; apply a policy with mode = \"audit\" first", network.Name)
		case len(report.Flows) == 0:
			c.note("warning: no traffic was observed in network %s, so the draft adds no rules", network.Name)
		}
		c.warnEach(draft.Notes)

		_, err = io.WriteString(c.out, policy.Format(draft.Policy)) // it escapes control characters
		return err
	}
	return cmd
}

// networkWithPolicy returns a network's ID, name, subnets and policy.
func networkWithPolicy(ctx context.Context, cl *local.Client, ref string) (n overlay.Network, err error) {
	row, err := cl.Network(ctx, ref)
	if err != nil {
		return n, err
	}

	n.ID, n.Name = row.ID, row.Name
	for _, s := range row.IPAM.Config {
		n.Subnets = append(n.Subnets, overlay.Subnet{Prefix: s.Subnet, Gateway: s.Gateway})
	}

	current, err := cl.Policy(ctx, string(row.ID))
	n.Policy = current.Policy
	return n, err
}

var cutColumns = slices.Concat(flowEndColumns, []column[flows.Flow]{
	text("ACTIVITY", func(f flows.Flow) string {
		switch {
		case f.Verdict != flows.Established:
			return "recent traffic"
		case f.Count == 1:
			return "1 connection"
		}
		return fmt.Sprint(f.Count, " connections")
	}),
})

// printCut lists the live connections in a network that p does not allow.
func (c *cli) printCut(cmd *cobra.Command, network overlay.NetworkID, p *overlay.NetworkPolicy) error {
	q := flows.Query{Network: string(network), Established: true}
	report, err := send(c, cmd, (*local.Client).Flows, q)
	if err != nil {
		return fmt.Errorf("the policy is valid, but its effect on live connections is unknown: %w", err)
	}
	c.noteGaps(report, flows.Report{})

	cut := flows.Cut(p, report.Flows, c.now())
	switch {
	case len(cut) == 0:
		c.printf("No live connection was found that the policy would cut.\n")
		return nil
	case p.Enforced():
		c.printf("Live connections that the policy would cut:\n")
	default:
		c.printf("Live connections that the policy would cut in enforce mode:\n")
	}
	return printTable(c, cut, cutColumns, shortID)
}
