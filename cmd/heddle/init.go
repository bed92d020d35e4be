package main

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func initCmd(c *cli) *cobra.Command {
	var r overlay.InitRequest
	var quiet bool
	cmd := &cobra.Command{
		Use: "init", Short: "Create a cluster with this node as its first manager", Args: noArgs,
		Long: `Create a cluster with this node as its first manager. The daemon must be
running. The last line of the output is the command that joins another host to
the cluster.

With --if-not-exists, the command also succeeds if this node is already a
manager of a cluster with these settings. It then prints no join command.`,
	}

	fs := cmd.Flags()
	addressFlags(fs, &r.AdvertiseAddr, &r.ListenAddr, &r.DataPathAddr)
	fs.Uint16Var(&r.DataPathPort, "data-path-port", 4789, "UDP `port` for VXLAN traffic on all nodes")
	listFlag(fs, &r.Pools, "default-addr-pool", "cidr",
		"address pool for network subnets; 10.64.0.0/11 and a random ULA /48 if omitted",
		overlay.ParsePrefix)
	fs.IntVar(&r.PoolMaskLength, "default-addr-pool-mask-length", 24,
		"prefix `length` of the IPv4 subnets allocated from the address pools")
	trimmedFlag(fs, &r.TransitSubnet, "transit-subnet", "cidr",
		"unused IPv4 subnet for the nodes' transit addresses (default "+
			overlay.DefaultTransitSubnet.String()+")", overlay.ParsePrefix)
	fs.BoolVar(&r.Autolock, "autolock", false,
		"encrypt the managers' state at rest; each manager must be unlocked after a restart")
	fs.BoolVarP(&quiet, "quiet", "q", false, "print only the join command")
	addIfNotExists(cmd, "cluster")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		r.IfNotExists = ifNotExists(cmd)
		reply, err := send(c, cmd, (*local.Client).Init, r)
		if err != nil {
			return err
		}

		if reply.Existed {
			c.noteMember(reply)
			return nil
		}

		if !quiet && reply.UnlockKey != "" {
			c.printUnlockKey(reply.UnlockKey)
		}
		if !quiet {
			c.printf("This node (%s) is now the first manager of a new cluster. To add a worker, run this command on its host:\n\n",
				reply.Node.Short())
		}
		c.printf("%s\n", reply.Join)
		return nil
	}
	return cmd
}

// addressFlags adds the address flags shared by init, join and restore.
func addressFlags(fs *pflag.FlagSet, advertise, listen, dataPath *string) {
	trimmedFlag(fs, advertise, "advertise-addr", "ip|interface|name",
		"address or DNS name that other nodes use to reach this node", nonEmpty)
	trimmedFlag(fs, listen, "listen-addr", "ip",
		"listen address for the control and gossip ports (default: all addresses)", nonEmpty)
	trimmedFlag(fs, dataPath, "data-path-addr", "ip|interface",
		"address for VXLAN traffic (default: the advertised address)", nonEmpty)
}
