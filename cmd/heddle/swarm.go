package main

import (
	"context"
	"net"
	"net/http"
	"os"
	"runtime/debug"
	"slices"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

func swarmCmd(c *cli) *cobra.Command {
	var network string
	cmd := &cobra.Command{
		Use: "install --network NETWORK", Short: "Let this host's tasks of a swarm use a network",
		Long: `Give this host's Docker the plugin heddle-swarm and the configuration of a network. Type it on
each host of the swarm. On a manager of the swarm it also makes NETWORK-swarm, which services
and stacks name.`,
		Example: `  heddle swarm install --network blue
  docker service create --name web --network blue-swarm nginx`,
		Args: noArgs,
	}
	word(cmd.Flags(), &network, "network", "network", "network, by name or ID (required)", nonEmpty)
	socket := cmd.Flags().String("docker-socket", "/run/docker.sock", "`path` of Docker's socket")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		n, err := networkToInstall(c, cmd, network)
		if err != nil {
			return err
		}
		program, err := staticProgram()
		if err != nil {
			return err
		}
		engine := containerengine.NewClient(*socket)
		defer engine.Close()
		if err := engine.InstallSwarmPlugin(cmd.Context(), program); err != nil {
			return err
		}
		made, err := engine.CreateSwarmNetwork(cmd.Context(), forEngine(n))
		if err != nil {
			return err
		}
		for _, name := range made {
			c.printf("%s\n", name)
		}
		return nil
	}
	return group("swarm", "Use networks with the services of Docker Swarm", cmd)
}

// forEngine is what an engine is told of a network.
func forEngine(row overlay.NetworkRow) overlay.Network {
	n := overlay.Network{ID: row.ID, NetworkSpec: overlay.NetworkSpec{
		Name: row.Name, IPv4: row.EnableIPv4, IPv6: row.EnableIPv6, Internal: row.Internal,
	}}
	for _, s := range row.IPAM.Config {
		n.Subnets = append(n.Subnets, overlay.Subnet{Prefix: s.Subnet, Gateway: s.Gateway})
	}
	return n
}

// staticProgram is this program, if it runs without any other file.
func staticProgram() ([]byte, error) {
	cgo := debug.BuildSetting{Key: "CGO_ENABLED", Value: "1"}
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, cgo) {
		return nil, overlay.Errorf(overlay.Unsupported, "this build of heddle needs the C library, which Docker's plugins lack; use a package, or build with CGO_ENABLED=0")
	}
	return os.ReadFile("/proc/self/exe")
}

// serveSwarm is the program of the plugin, in the file system that Docker has made for it. It ends
// with ctx.
func serveSwarm(ctx context.Context) error {
	_ = os.Remove(docker.DefaultSocket) // of its last run
	l, err := net.Listen("unix", docker.DefaultSocket)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { l.Close() })()
	if err := http.Serve(l, docker.Forwarder(containerengine.SwarmTarget)); ctx.Err() == nil {
		return err
	}
	return nil
}
