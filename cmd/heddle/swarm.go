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
		Use: "install --network NETWORK", Short: "Make a network available to Docker Swarm tasks on this host",
		Long: `Install the heddle-swarm plugin and a network's configuration in this host's
Docker. Run this command on every host of the swarm. On a swarm manager, it also
creates the Docker network NETWORK-swarm for services and stacks to use.`,
		Example: `  heddle swarm install --network blue
  docker service create --name web --network blue-swarm nginx`,
		Args: noArgs,
	}

	trimmedFlag(cmd.Flags(), &network, "network", "network",
		"network to make available, by name or ID (required)", nonEmpty)
	socket := cmd.Flags().String("docker-socket", "/run/docker.sock", "`path` of the Docker socket")

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		n, err := c.networkToInstall(cmd, network)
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
		created, err := engine.CreateSwarmNetwork(cmd.Context(), engineNetwork(n))
		if err != nil {
			return err
		}

		for _, name := range created {
			c.printf("%s\n", name)
		}
		return nil
	}
	return group("swarm", "Use heddle networks with Docker Swarm services", cmd)
}

// engineNetwork converts a network to the form that the container engine client takes.
func engineNetwork(row overlay.NetworkRow) overlay.Network {
	n := overlay.Network{ID: row.ID, NetworkSpec: overlay.NetworkSpec{
		Name:     row.Name,
		IPv4:     row.EnableIPv4,
		IPv6:     row.EnableIPv6,
		Internal: row.Internal,
	}}
	for _, s := range row.IPAM.Config {
		n.Subnets = append(n.Subnets, overlay.Subnet{Prefix: s.Subnet, Gateway: s.Gateway})
	}
	return n
}

// staticProgram returns the contents of this binary, or an error if it is not statically linked.
func staticProgram() ([]byte, error) {
	cgo := debug.BuildSetting{Key: "CGO_ENABLED", Value: "1"}
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, cgo) {
		return nil, overlay.Errorf(overlay.Unsupported, "this build of heddle needs the C library, which is not available to Docker plugins; install a release package, or build with CGO_ENABLED=0")
	}
	return os.ReadFile("/proc/self/exe")
}

// serveSwarm runs the Swarm plugin, inside the file system that Docker created for it, until ctx is
// done.
func serveSwarm(ctx context.Context) error {
	_ = os.Remove(docker.DefaultSocket) // left by the previous run
	l, err := net.Listen("unix", docker.DefaultSocket)
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { l.Close() })
	defer stop()

	err = http.Serve(l, docker.Forwarder(containerengine.SwarmTarget))
	if ctx.Err() != nil {
		return nil
	}
	return err
}
