package main

import (
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func updateCmd(c *cli) *cobra.Command {
	var u overlay.ClusterUpdate
	cmd := &cobra.Command{Use: "update", Short: "Update cluster settings", Args: noArgs}
	listFlag(cmd.Flags(), &u.AddPools, "default-addr-pool", "cidr",
		"add an address pool for network subnets", overlay.ParsePrefix)
	trimmedFlag(cmd.Flags(), &u.Publishable, "publishable-ports", "ports",
		"ports on which workers may publish services, such as 53,80,443,1024-65535, or none; managers may use any port", overlay.ParsePortList)
	trimmedFlag(cmd.Flags(), &u.RotateKeys, "rotate-keys", "time",
		"rotation interval of the signing and gossip keys, such as 12h, or never (initially 90d)", overlay.ParseCycle)
	trimmedFlag(cmd.Flags(), &u.RotateCA, "rotate-ca", "time",
		"rotation interval of the CA, such as 365d, or never (initially never)", overlay.ParseCycle)
	trimmedFlag(cmd.Flags(), &u.TransitSubnet, "transit-subnet", "cidr",
		"unused IPv4 subnet for the nodes' transit addresses; changing it resets connections that use one",
		overlay.ParsePrefix)
	addAlias(cmd.Flags(), "default-addr-pool", "default-addr-pool-add")
	var autolock, readOnly bool
	cmd.Flags().BoolVar(&readOnly, "read-only-workers", false,
		"allow only managers to change networks and services; disable with --read-only-workers=false")
	cmd.Flags().BoolVar(&autolock, "autolock", false,
		"encrypt the managers' state at rest; disable with --autolock=false")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		autolockChanged := cmd.Flags().Changed("autolock")
		if autolockChanged {
			if err := c.autolock(cmd, autolock); err != nil {
				return err
			}
		}
		if cmd.Flags().Changed("read-only-workers") {
			u.ReadOnlyWorkers = &readOnly
		}
		if len(u.AddPools) == 0 && u.Publishable == nil && u.RotateKeys == 0 && u.RotateCA == 0 &&
			!u.TransitSubnet.IsValid() && u.ReadOnlyWorkers == nil {
			if autolockChanged {
				return nil
			}
			return usagef(cmd, "update requires at least one of --default-addr-pool, --publishable-ports, --rotate-keys, --rotate-ca, --transit-subnet, --read-only-workers or --autolock")
		}
		p, err := send(c, cmd, (*local.Client).UpdateCluster, u)
		if err != nil {
			return err
		}
		if len(u.AddPools) > 0 {
			c.printf("networks get subnets from %s\n", joinPrefixes(p.Pools))
		}
		if u.Publishable != nil {
			c.printf("workers may publish services on ports %s\n", p.Publishable)
		}
		if u.RotateKeys != 0 {
			c.printf("the signing key and the gossip key are rotated %s\n", formatInterval(p.RotateKeys))
		}
		if u.RotateCA != 0 {
			c.printf("the CA is rotated %s\n", formatInterval(p.RotateCA))
		}
		if u.TransitSubnet.IsValid() {
			if p.TransitSubnet != u.TransitSubnet { // an older daemon drops the field
				return overlay.Errorf(overlay.Unsupported, "cannot change the transit subnet: the daemon does not support it; upgrade and restart heddle")
			}
			c.printf("the transit subnet is %s\n", p.TransitSubnet)
		}
		switch {
		case u.ReadOnlyWorkers == nil:
		case p.ReadOnlyWorkers != readOnly: // an older daemon drops the field
			return overlay.Errorf(overlay.Unsupported, "cannot set --read-only-workers: the daemon does not support it; upgrade and restart heddle")
		case readOnly:
			c.printf("only managers may change networks and services\n")
		default:
			c.printf("workers may change networks and services, unless a network policy restricts them\n")
		}
		return nil
	}
	return cmd
}

// formatInterval describes a rotation interval.
func formatInterval(c overlay.Cycle) string {
	if c == overlay.Never {
		return "only on request"
	}
	return "every " + c.String()
}

func joinPrefixes(all []netip.Prefix) string {
	var s []string
	for _, p := range all {
		s = append(s, p.String())
	}
	return strings.Join(s, ", ")
}
