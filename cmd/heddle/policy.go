package main

import (
	"context"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/policy"
)

func policyCmd(c *cli) *cobra.Command {
	return group("policy", "Manage network policies, which limit the connections of workloads",
		policyApplyCmd(c), policyLsCmd(c), policyShowCmd(c), policyRmCmd(c), policyCheckCmd(c), policySuggestCmd(c))
}

func policyApplyCmd(c *cli) *cobra.Command {
	var r overlay.PolicyRequest
	cmd := &cobra.Command{
		Use: "apply NETWORK FILE", Args: twoArgs("network", "file"),
		Short: "Replace a network's policy with a TOML file",
		Long: `Replace a network's policy with a TOML file, or with standard input if FILE is -.
If the file is invalid or one of its tests fails, the previous policy stays in
force. The command waits for the nodes, and fails if one cannot install the
policy. Run it on a manager, unless the network is node-local. An example:

    mode = "enforce"    # or "audit", which only logs what would be denied

    [[allow]]
    from = ["tag:web"]
    to = ["tag:db"]
    ports = ["5432/tcp"]`,
	}
	cmd.Flags().BoolVar(&r.DryRun, "dry-run", false,
		"check the policy, and show what would change and which live connections it would cut, without applying it")

	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if r.Policy, err = c.readPolicy(args[1]); err != nil {
			return err
		}
		return c.applyPolicy(cmd, args[0], r)
	}
	return cmd
}

// applyPolicy applies a policy to a network, or does a dry run, and prints the outcome.
func (c *cli) applyPolicy(cmd *cobra.Command, network string, r overlay.PolicyRequest) error {
	change, err := callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) (overlay.PolicyChange, error) {
		return cl.ApplyPolicy(ctx, network, r)
	})
	if err != nil {
		return err
	}

	if r.DryRun {
		for _, line := range change.Diff {
			c.printf("%s\n", line)
		}
	}

	outcome := "applied"
	switch {
	case !change.Changed:
		outcome = "unchanged"
	case r.DryRun:
		outcome = "not applied (dry run)"
	}
	c.printf("Policy of network %s %s: mode %s, rules: %d, tests passed: %d\n",
		change.Network, outcome, r.Policy.Mode, len(r.Policy.Allow), len(r.Policy.Tests))

	if r.DryRun {
		return c.printCut(cmd, change.NetworkID, r.Policy)
	}
	return nil
}

// readPolicy parses a file, or standard input if path is "-".
func (c *cli) readPolicy(path string) (*overlay.NetworkPolicy, error) {
	in, name := c.in, "standard input"
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, fmt.Errorf("failed to read the policy: %w", err)
		}
		defer f.Close()
		in, name = f, path
	}

	raw, err := io.ReadAll(io.LimitReader(in, overlay.MaxPolicySize+1))
	if err != nil {
		return nil, fmt.Errorf("failed to read the policy: %w", err)
	}
	p, err := policy.Parse(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return p, nil
}

func policyShowCmd(c *cli) *cobra.Command {
	var asJSON, stale bool
	cmd := &cobra.Command{
		Use: "show NETWORK", Args: oneArg("network"),
		Short: "Print a network's policy as TOML",
	}

	valueFlagP(cmd.Flags(), &asJSON, "format", "f", "toml|json", "output format (default toml)", parsePolicyFormat)
	cmd.Flags().BoolVar(&stale, staleFlag, false,
		"print the policy that this node has cached, without asking a manager")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		row, err := callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) (overlay.PolicyRow, error) {
			return cl.Policy(calls.WithView(ctx, calls.View{Stale: stale}), args[0])
		})

		switch {
		case err != nil:
			return err
		case asJSON:
			return printJSON(c.out, row)
		case row.Policy == nil:
			return overlay.Errorf(overlay.NotFound,
				"network %s has no policy, so it allows all traffic; add one with `heddle policy apply`", row.Network)
		}
		_, err = io.WriteString(c.out, policy.Format(row.Policy)) // it escapes control characters
		return err
	}
	return cmd
}

func parsePolicyFormat(option, s string) (isJSON bool, _ error) {
	if s != "toml" && s != "json" {
		return false, overlay.Errorf(overlay.Invalid, "invalid %s %q: use toml or json", option, s)
	}
	return s == "json", nil
}

func policyRmCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "rm NETWORK...", Aliases: []string{"remove"}, Args: someArgs("network"),
		Short: "Remove the policy of one or more networks, which allows all traffic again",
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return c.callEach(cmd, args, func(ctx context.Context, cl *local.Client, ref string) error {
			change, err := cl.RemovePolicy(ctx, ref)
			switch {
			case err != nil:
				return err
			case change.Changed:
				c.printf("%s\n", change.Network)
			default:
				c.note("network %s has no policy", change.Network)
			}
			return nil
		})
	}
	return cmd
}
