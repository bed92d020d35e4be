package main

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/plugin/cni"
)

func cniCmd(c *cli) *cobra.Command {
	var network string
	cmd := &cobra.Command{
		Use: "install --network NETWORK", Short: "Install the CNI plugin and a network's configuration on this host",
		Long: `Install the heddle-cni plugin as a symbolic link to this binary, and write a CNI
configuration list for a network. CNI runtimes can then use the network by its
name.`,
		Example: `  heddle cni install --network blue
  heddle cni install --network blue --conf-dir /opt/cni/config   # Nomad`,
		Args: noArgs,
	}

	fs := cmd.Flags()
	trimmedFlag(fs, &network, "network", "network", "network to configure, by name or ID (required)", nonEmpty)
	binDir := fs.String("bin-dir", "/opt/cni/bin", "`directory` of the runtime's CNI plugins")
	confDir := fs.String("conf-dir", "/etc/cni/net.d", "`directory` of the runtime's CNI configuration files")
	force := fs.BoolP("force", "f", false, "overwrite an existing configuration list that differs")

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		n, err := c.networkToInstall(cmd, network)
		if err != nil {
			return err
		}
		socket, err := c.target.customSocket()
		if err != nil {
			return err
		}

		if err := c.linkPlugin(filepath.Join(*binDir, cni.Type)); err != nil {
			return err
		}
		path := filepath.Join(*confDir, "heddle-"+n.Name+".conflist")
		if err := writeConfigList(path, cni.ConfigList(n, socket), *force); err != nil {
			return err
		}
		c.printf("%s\n", path)
		return nil
	}
	return group("cni", "Use heddle networks with containerd, Nomad and other CNI runtimes", cmd)
}

// customSocket returns the absolute path of the daemon's socket, or "" if it is the default one.
func (t *target) customSocket() (string, error) {
	host, err := t.selectedHost()
	if err != nil || host.Socket == local.DefaultSocket {
		return "", err
	}
	return filepath.Abs(host.Socket)
}

var bandwidthCapability = regexp.MustCompile(` *"bandwidth": true,\n`)

func writeConfigList(path string, text []byte, replace bool) error {
	old, err := os.ReadFile(path)
	if bytes.Equal(old, text) {
		return nil
	}
	fromEarlierVersion := bytes.Equal(old, bandwidthCapability.ReplaceAll(text, nil))
	if err == nil && !replace && !fromEarlierVersion {
		return overlay.Errorf(overlay.Exists,
			"%s already exists with different contents; use --force to overwrite it", path)
	}

	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return writeBytesAtomic(path, true, text)
}
