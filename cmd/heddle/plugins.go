package main

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/cni"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
	"github.com/heddle-net/heddle/overlay/plugin/netavark"
)

// runAs runs the program as what the path says that it was called by: a plugin of a container
// runtime, or the command line. It returns the exit code.
func runAs(ctx context.Context, c *cli, path string, args []string) int {
	switch {
	case filepath.Base(path) == cni.Type:
		return cni.Run(ctx, asPlugin(c, args))
	case filepath.Base(filepath.Dir(path)) == netavarkDir:
		return netavark.Run(ctx, asPlugin(c, args))
	case path == "/"+containerengine.SwarmPlugin:
		if err := serveSwarm(ctx); err != nil {
			c.report(err)
			return exitFailed
		}
		return 0
	}
	return c.run(ctx, args)
}

// asPlugin is the process as a plugin sees it. That asks this host's daemon, whatever context its
// user has.
func asPlugin(c *cli, args []string) plugin.Process {
	return plugin.Process{
		Args: args, Env: c.env, In: c.in, Out: c.out, Version: thisVersion().Version,
		Node: func(socket string) plugin.Node {
			return local.NewClient(cmp.Or(socket, c.env("HEDDLE_SOCKET"), local.DefaultSocket))
		},
	}
}

// linkPlugin makes path a symbolic link to this program, so that an upgrade reaches the plugin,
// and prints it. A link that leads elsewhere is replaced.
func linkPlugin(c *cli, path string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	switch old, notLink := os.Readlink(path); {
	case old == program:
	case notLink == nil:
		err = cmp.Or(os.Remove(path), os.Symlink(program, path))
	default:
		err = os.Symlink(program, path)
	}
	if errors.Is(err, fs.ErrExist) {
		return overlay.Errorf(overlay.Exists, "%s is there, and is no link; remove it first", path)
	}
	if err == nil {
		c.printf("%s\n", path)
	}
	return err
}

// networkToInstall asks this host's daemon for the network that --network names.
func networkToInstall(c *cli, cmd *cobra.Command, ref string) (n overlay.NetworkRow, err error) {
	if ref == "" {
		return n, usagef(cmd, "%s needs a network; add --network, `heddle network ls` lists them",
			verb(cmd))
	}
	if err := c.target.needsHost(verb(cmd)); err != nil {
		return n, err
	}
	n, err = send(c, cmd, (*local.Client).Network, ref)
	if n.Driver == overlay.DriverHost || n.Driver == overlay.DriverNone {
		return n, overlay.Errorf(overlay.Unsupported,
			"network %s (driver %s) has no interface for a container; use another", n.Name,
			n.Driver)
	}
	return n, err
}
