package main

import (
	"path/filepath"

	"github.com/spf13/cobra"
)

// netavarkDir is the last element of each of Podman's default plugin directories. The plugin must
// be named after its driver, heddle, so only the directory shows that the binary was invoked as a
// plugin.
const netavarkDir = "netavark"

func podmanCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "install", Short: "Install the heddle network driver for Podman on this host",
		Long: `Install heddle as a netavark plugin, by creating a symbolic link to this binary.
"podman network create -d heddle NAME" then makes the heddle network NAME
available to Podman, and creates it if it does not exist.

Plugins require Podman 4.6 or later. If your Podman uses CNI, run "heddle cni
install" instead.`,
		Args: noArgs,
	}

	dir := cmd.Flags().String("plugin-dir", "/usr/local/libexec/"+netavarkDir,
		"plugin `directory`; must be one of netavark_plugin_dirs in containers.conf")

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if filepath.Base(*dir) != netavarkDir {
			return usagef(cmd,
				"--plugin-dir must end in /%s, which is how heddle detects that it runs as a plugin", netavarkDir)
		}
		if err := c.target.requireLocal(commandName(cmd)); err != nil {
			return err
		}
		return c.linkPlugin(filepath.Join(*dir, "heddle"))
	}
	return group("podman", "Use heddle networks with Podman", cmd)
}
