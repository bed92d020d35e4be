package main

import (
	"context"
	"net/netip"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/policy"
)

func policyCheckCmd(c *cli) *cobra.Command {
	var network, file string
	cmd := &cobra.Command{
		Use: "check SOURCE DEST:PORT", Args: twoArgs("source", "destination"),
		Short: "Show whether a network's policy allows a connection, and by which rule",
		Long: `Show whether a network's policy allows a connection, and by which rule. No
packet is sent. The exit code is 1 if no rule allows it, in audit mode too.

SOURCE and DEST are each a workload, tag:NAME, an IP address, host or outside.
DEST may also be a service or an external DNS name. PORT is a number with an
optional protocol, such as 5432 or 53/udp, or icmp. If several workloads share a
name, each gets a verdict, and all must be allowed.

A host that is attached to the network is a workload in it, so host also prints
a verdict for each attached host.`,
	}

	cmd.Flags().StringVar(&network, "network", "",
		"`name` of the network (default: every network that has both ends)")
	cmd.Flags().StringVar(&file, "file", "", "check against the policy in this `file` instead of the applied one")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		q, err := policy.ParseQuery(args[0], args[1])
		if err != nil {
			return usage(cmd, err)
		}
		var draft *overlay.NetworkPolicy
		if file != "" {
			if draft, err = c.readPolicy(file); err != nil {
				return err
			}
		}

		answers, err := callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) ([]policy.Answer, error) {
			scopes, err := policyScopes(ctx, cl, network, draft)
			if err != nil {
				return nil, err
			}
			return q.Check(scopes)
		})

		for _, a := range answers {
			c.printf("%s to %s in network %s: %s\n", a.From, a.To, a.Network, a.Reason)
			if !a.Allowed {
				err = &exitError{code: exitFailed}
			}
		}
		return err
	}
	return cmd
}

// policyScopes returns the given network, or else all networks. draft replaces their policies,
// unless it is nil.
func policyScopes(
	ctx context.Context, cl *local.Client, network string, draft *overlay.NetworkPolicy,
) (scopes []policy.Scope, err error) {
	var networks []overlay.NetworkRow
	if network != "" {
		networks, err = singleRow(cl.Network(ctx, network))
	} else {
		networks, err = cl.Networks(ctx)
	}
	if err != nil {
		return nil, err
	}

	var services []overlay.ServiceRow
	var isNodeAddr map[netip.Addr]bool
	for _, n := range networks {
		if n.Scope == overlay.ScopeCluster && isNodeAddr == nil { // only these need a manager
			if services, err = cl.Services(ctx); err != nil {
				return nil, err
			}
			if isNodeAddr, err = nodeAddresses(ctx, cl); err != nil {
				return nil, err
			}
		}

		s := policy.Scope{
			Network:  n,
			Policy:   draft,
			Services: services,
			IsNode:   func(a netip.Addr) bool { return isNodeAddr[a] },
		}
		if draft == nil && n.Policy.Mode != "" {
			row, err := cl.Policy(ctx, string(n.ID))
			if err != nil {
				return nil, err
			}
			s.Policy = row.Policy
		}
		scopes = append(scopes, s)
	}
	return scopes, nil
}

// nodeAddresses returns the nodes' control addresses and the floating IPs.
func nodeAddresses(ctx context.Context, cl *local.Client) (map[netip.Addr]bool, error) {
	nodes, err := cl.Nodes(ctx)
	if err != nil {
		return nil, err
	}

	addrs := map[netip.Addr]bool{}
	for _, n := range nodes {
		if a, err := netip.ParseAddrPort(n.Addr); err == nil {
			addrs[a.Addr()] = true
		} else if a, err := netip.ParseAddr(n.Addr); err == nil {
			addrs[a] = true
		}
	}

	floating, err := cl.Addresses(ctx)
	for _, f := range floating {
		addrs[f.Address] = true
	}
	return addrs, err
}
