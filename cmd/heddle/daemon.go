package main

import (
	"cmp"
	"errors"
	"io/fs"
	"log/slog"
	"strings"

	"github.com/BurntSushi/toml"
	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/daemon/config"
	"github.com/heddle-net/heddle/internal/stall"
	"github.com/heddle-net/heddle/internal/textfile"
	"github.com/heddle-net/heddle/internal/tomlfile"
	"github.com/heddle-net/heddle/overlay"
)

func daemonCmd(c *cli) *cobra.Command {
	var flags daemonFlags
	cmd := &cobra.Command{
		Use: "daemon", Short: "Run the heddle daemon on this node", Args: noArgs,
		Long: `Run the heddle daemon in the foreground. Workloads stay connected when the
daemon stops.

The configuration file accepts the names of these flags as keys, and also
socket-group, metrics-certificate, metrics-key, dashboard-token-file,
device-port, docker-plugin, docker-socket, podman-socket, search-domains,
fast-path and silence. Flags override the file.`,
	}

	defaults := config.Default()
	fs := cmd.Flags()
	fs.StringVar(&flags.file, "config", config.DefaultFile,
		"configuration `file`; the default one is optional")
	fs.StringVar(&flags.DataDir, "data-dir", defaults.DataDir, "`directory` that stores the node's state")
	fs.StringVar(&flags.LogLevel, "log-level", defaults.LogLevel, "log `level`: debug, info, warn or error")
	fs.Uint16Var(&flags.ControlPort, "control-port", defaults.ControlPort, "TCP `port` of the control plane")
	fs.Uint16Var(&flags.GossipPort, "gossip-port", defaults.GossipPort, "TCP and UDP `port` for gossip")
	fs.Uint16Var(&flags.WireGuardPort, "wireguard-port", defaults.WireGuardPort,
		"UDP `port` for encrypted networks (WireGuard); port + 2 is also used")
	fs.StringVar(&flags.MetricsAddress, "metrics-address", defaults.MetricsAddress,
		"TCP `address` and port on which to serve metrics without authentication (default: disabled)")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if c.target.host != "" || c.target.context != "" {
			return usagef(cmd, "cannot use --host or --context with daemon, which always runs on this host")
		}
		if err := checkCanRunDaemon(); err != nil {
			return err
		}

		flags.Socket = c.target.socket
		cfg, err := flags.config(func(flag string) bool {
			return fs.Changed(flag) || (flag == "socket" && c.env("HEDDLE_SOCKET") != "")
		})
		level, levelErr := cfg.Level()
		log := slog.New(slog.NewTextHandler(&stall.Log{To: c.err}, &slog.HandlerOptions{Level: level}))
		if err := cmp.Or(err, levelErr); err != nil {
			refuseDocker(cmd.Context(), cfg, err, log)
			return usage(cmd, err)
		}
		return runDaemon(cmd.Context(), cfg, log)
	}
	return cmd
}

// daemonFlags holds the daemon's flags. A value applies only if its flag was given.
type daemonFlags struct {
	file string
	config.Config
}

// config returns the configuration from the file, overridden by the flags that were given.
func (f daemonFlags) config(given func(flag string) bool) (config.Config, error) {
	cfg, err := readConfig(f.file, given("config"))
	if err != nil {
		return cfg, err
	}

	override(given("socket"), &cfg.Socket, f.Socket)
	override(given("data-dir"), &cfg.DataDir, f.DataDir)
	override(given("log-level"), &cfg.LogLevel, f.LogLevel)
	override(given("control-port"), &cfg.ControlPort, f.ControlPort)
	override(given("gossip-port"), &cfg.GossipPort, f.GossipPort)
	override(given("wireguard-port"), &cfg.WireGuardPort, f.WireGuardPort)
	override(given("metrics-address"), &cfg.MetricsAddress, f.MetricsAddress)
	return cfg, cfg.Validate()
}

func override[T any](given bool, to *T, value T) {
	if given {
		*to = value
	}
}

// readConfig reads file on top of the defaults. The file may be missing unless the user named it.
func readConfig(file string, explicit bool) (config.Config, error) {
	cfg := config.Default()
	var meta toml.MetaData
	text, err := textfile.Read(file)
	if err == nil {
		meta, err = tomlfile.Decode(text, &cfg)
	}

	switch {
	case errors.Is(err, fs.ErrNotExist) && !explicit:
		return cfg, nil
	case errors.Is(err, textfile.ErrNotText):
		return cfg, overlay.Errorf(overlay.Invalid, "failed to read configuration file %w", err)
	case err != nil:
		return cfg, overlay.Errorf(overlay.Invalid, "failed to read configuration file %s: %.400s", file,
			strings.TrimPrefix(err.Error(), "toml: "))
	}

	if extra := meta.Undecoded(); len(extra) > 0 {
		return cfg, overlay.Errorf(overlay.Invalid,
			"configuration file %s has an unknown key %q; valid keys are data-dir, socket, socket-group, log-level, control-port, gossip-port, wireguard-port, device-port, metrics-address, metrics-certificate, metrics-key, dashboard-token-file, docker-plugin, docker-socket, podman-socket, search-domains, fast-path and silence",
			file, extra[0].String())
	}
	return cfg, nil
}
