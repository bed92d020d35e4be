package main

import (
	"bytes"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/plugin/cni"
)

func cniCmd(c *cli) *cobra.Command {
	var network string
	cmd := &cobra.Command{
		Use: "install --network NETWORK", Short: "Give this host's CNI runtimes a network",
		Long: `Link the plugin heddle-cni to this program, and write a configuration list by which runtimes
that speak CNI find the network under its own name.`,
		Example: `  heddle cni install --network blue
  heddle cni install --network blue --conf-dir /opt/cni/config   # Nomad`,
		Args: noArgs,
	}
	fs := cmd.Flags()
	word(fs, &network, "network", "network", "network, by name or ID (required)", nonEmpty)
	binDir := fs.String("bin-dir", "/opt/cni/bin", "`directory` of the runtime's plugins")
	confDir := fs.String("conf-dir", "/etc/cni/net.d", "`directory` of its configurations")
	force := fs.BoolP("force", "f", false, "replace a configuration list that was changed")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		n, err := networkToInstall(c, cmd, network)
		if err != nil {
			return err
		}
		host, err := c.target.chosen()
		socket := ""
		if err == nil && host.Socket != local.DefaultSocket {
			socket, err = filepath.Abs(host.Socket)
		}
		if err != nil {
			return err
		}
		if err := linkPlugin(c, filepath.Join(*binDir, cni.Type)); err != nil {
			return err
		}
		path := filepath.Join(*confDir, "heddle-"+n.Name+".conflist")
		if err := writeConfigList(path, cni.ConfigList(n, socket), *force); err != nil {
			return err
		}
		c.printf("%s\n", path)
		return nil
	}
	return group("cni", "Use networks with containerd, Nomad and others that speak CNI", cmd)
}

func writeConfigList(path string, text []byte, replace bool) error {
	old, err := os.ReadFile(path)
	switch {
	case bytes.Equal(old, text):
		return nil
	case err == nil && !replace:
		return overlay.Errorf(overlay.Exists,
			"%s is there, and says something else; add --force to replace it", path)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return newFile(path, true, func(w io.Writer) error {
		_, err := w.Write(text)
		return err
	})
}
