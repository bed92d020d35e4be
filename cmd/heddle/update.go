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
	cmd := &cobra.Command{Use: "update", Short: "Change the cluster's settings", Args: noArgs}
	wordList(cmd.Flags(), &u.AddPools, "default-addr-pool", "cidr",
		"pool to add to those that networks get subnets from", overlay.ParsePrefix)
	word(cmd.Flags(), &u.Publishable, "publishable-ports", "ports",
		"ports of all nodes at which workers may publish services, as 53,80,443,1024-65535, or none; managers may at any", overlay.ParsePortList)
	word(cmd.Flags(), &u.RotateKeys, "rotate-keys", "time",
		"after what time the signing key and the gossip key are replaced, as 90d (the default), 12h or never", overlay.ParseCycle)
	word(cmd.Flags(), &u.RotateCA, "rotate-ca", "time",
		"after what time the CA is replaced, as 365d; never by default", overlay.ParseCycle)
	word(cmd.Flags(), &u.TransitSubnet, "transit-subnet", "cidr",
		"unused IPv4 subnet for the nodes' transit addresses; connections that use one are reset",
		overlay.ParsePrefix)
	var lock bool
	cmd.Flags().BoolVar(&lock, "autolock", false,
		"encrypt what managers keep on their disks, as init --autolock does; =false ends that")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		locks := cmd.Flags().Changed("autolock")
		if locks {
			if err := c.autolock(cmd, lock); err != nil {
				return err
			}
		}
		if len(u.AddPools) == 0 && u.Publishable == nil && u.RotateKeys == 0 && u.RotateCA == 0 &&
			!u.TransitSubnet.IsValid() {
			if locks {
				return nil
			}
			return usagef(cmd, "update changes nothing without --default-addr-pool, --publishable-ports, --rotate-keys, --rotate-ca, --transit-subnet or --autolock")
		}
		p, err := send(c, cmd, (*local.Client).UpdateCluster, u)
		if err != nil {
			return err
		}
		if len(u.AddPools) > 0 {
			c.printf("networks get subnets from %s\n", joinPrefixes(p.Pools))
		}
		if u.Publishable != nil {
			c.printf("workers may publish services at the ports %s\n", p.Publishable)
		}
		if u.RotateKeys != 0 {
			c.printf("the signing key and the gossip key are replaced %s\n", every(p.RotateKeys))
		}
		if u.RotateCA != 0 {
			c.printf("the CA is replaced %s\n", every(p.RotateCA))
		}
		if u.TransitSubnet.IsValid() {
			if p.TransitSubnet != u.TransitSubnet { // an older daemon drops the field
				return overlay.Errorf(overlay.Unsupported, "cannot change the transit subnet: the daemon does not support it; upgrade and restart heddle")
			}
			c.printf("the transit subnet is %s\n", p.TransitSubnet)
		}
		return nil
	}
	return cmd
}

// every says how often, for a sentence.
func every(c overlay.Cycle) string {
	if c == overlay.Never {
		return "when somebody asks for it"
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
