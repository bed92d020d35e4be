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

// runAs runs a container runtime plugin or the CLI, depending on the path by which the binary was
// invoked. It returns the exit code.
func runAs(ctx context.Context, c *cli, path string, args []string) int {
	switch {
	case filepath.Base(path) == cni.Type:
		return cni.Run(ctx, c.asPlugin(args))
	case filepath.Base(filepath.Dir(path)) == netavarkDir:
		return netavark.Run(ctx, c.asPlugin(args))
	case path == "/"+containerengine.SwarmPlugin:
		if err := serveSwarm(ctx); err != nil {
			c.report(err)
			return exitFailed
		}
		return 0
	}
	return c.run(ctx, args)
}

// asPlugin returns the process as a plugin sees it. A plugin always uses this host's daemon,
// regardless of the user's context.
func (c *cli) asPlugin(args []string) plugin.Process {
	return plugin.Process{
		Args:    args,
		Env:     c.env,
		In:      c.in,
		Out:     c.out,
		Err:     c.err,
		Root:    os.DirFS("/"),
		Version: thisVersion().Version,
		Node: func(socket string) plugin.Node {
			return local.NewClient(cmp.Or(socket, c.env("HEDDLE_SOCKET"), local.DefaultSocket))
		},
	}
}

// linkPlugin creates a symbolic link to this binary at path, so that upgrades also apply to the
// plugin, and prints the path. It replaces a link that points elsewhere.
func (c *cli) linkPlugin(path string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}

	err = ensureSymlink(program, path)
	if errors.Is(err, fs.ErrExist) {
		return overlay.Errorf(overlay.Exists, "%s exists and is not a symbolic link; remove it first", path)
	}
	if err != nil {
		return err
	}
	c.printf("%s\n", path)
	return nil
}

// ensureSymlink makes path a symbolic link to target. It replaces a link, but no other file.
func ensureSymlink(target, path string) error {
	old, err := os.Readlink(path)
	if err != nil {
		return os.Symlink(target, path)
	}
	if old == target {
		return nil
	}
	return cmp.Or(os.Remove(path), os.Symlink(target, path))
}

// networkToInstall looks up the network given with --network on this host's daemon.
func (c *cli) networkToInstall(cmd *cobra.Command, ref string) (n overlay.NetworkRow, err error) {
	if ref == "" {
		return n, usagef(cmd, "%s requires --network; run `heddle network ls` to list networks",
			commandName(cmd))
	}
	if err := c.target.requireLocal(commandName(cmd)); err != nil {
		return n, err
	}

	n, err = send(c, cmd, (*local.Client).Network, ref)
	if n.Driver == overlay.DriverHost || n.Driver == overlay.DriverNone {
		return n, overlay.Errorf(overlay.Unsupported,
			"network %s (driver %s) cannot give a container an interface; use another network", n.Name,
			n.Driver)
	}
	return n, err
}
