package main

import (
	"path/filepath"

	"github.com/spf13/cobra"
)

// netavarkDir is the name of each directory in which Podman looks for plugins by itself. The
// plugin's own name is the driver's, heddle, and so can't say what it is.
const netavarkDir = "netavark"

func podmanCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "install", Short: "Give this host's Podman the network driver heddle",
		Long: `Link a plugin of netavark to this program. Then "podman network create -d heddle NAME" gives
Podman the network NAME, and makes it where heddle has none. Podman has plugins from 4.6 on;
for one that uses CNI there is "heddle cni install".`,
		Args: noArgs,
	}
	dir := cmd.Flags().String("plugin-dir", "/usr/local/libexec/"+netavarkDir,
		"`directory` among netavark_plugin_dirs of containers.conf")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if filepath.Base(*dir) != netavarkDir {
			return usagef(cmd, "--plugin-dir must end in /%s, by which heddle knows that it is called as a plugin", netavarkDir)
		}
		if err := c.target.needsHost(verb(cmd)); err != nil {
			return err
		}
		return linkPlugin(c, filepath.Join(*dir, "heddle"))
	}
	return group("podman", "Use networks with Podman", cmd)
}
