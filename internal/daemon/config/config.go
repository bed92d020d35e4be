// Package config is what a daemon is told before it is in a cluster: the keys of its file, their
// defaults, and what they may be.
package config

import (
	"log/slog"
	"math"
	"net"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// DefaultFile is read when it exists and no other file is named.
const DefaultFile = "/etc/heddle/heddle.toml"

// Config is what a daemon needs to know before it is in a cluster. The keys of the file are
// the names of the flags. What holds for a whole cluster is an argument of init.
type Config struct {
	DataDir     string `toml:"data-dir"`     // absolute path; made with mode 0700
	Socket      string `toml:"socket"`       // absolute path of the node's API
	SocketGroup string `toml:"socket-group"` // group that may use the socket; "" is root alone
	LogLevel    string `toml:"log-level"`    // debug, info, warn or error
	ControlPort uint16 `toml:"control-port"` // TCP: the managers' API and Raft
	GossipPort  uint16 `toml:"gossip-port"`  // TCP and UDP
	// UDP, for encrypted networks, and the next but one
	WireGuardPort uint16 `toml:"wireguard-port"`
	// absolute path of the socket at which Docker's engine looks for a driver; "" is none
	DockerPlugin string `toml:"docker-plugin"`
	// of the engine that shows the cluster's networks; "" leaves Docker alone
	DockerSocket string `toml:"docker-socket"`
	// of the engine whose containers can be attached; "" leaves Podman alone
	PodmanSocket string `toml:"podman-socket"`
	// workloads look for names in the domains in which the host does
	SearchDomains bool `toml:"search-domains"`
	// frames between workloads of overlays are carried by eBPF where that can be had
	FastPath bool `toml:"fast-path"`
	// TCP, as "10.0.0.5:5380": where anybody may read this node's metrics; "" is nowhere
	MetricsAddress string `toml:"metrics-address"`
	// PEM files with which that address speaks TLS; "" is in the clear
	MetricsCertificate string `toml:"metrics-certificate"`
	MetricsKey         string `toml:"metrics-key"`
	// a file with the token that opens the dashboard there; "" shows none
	DashboardTokenFile string `toml:"dashboard-token-file"`
}

// Default is the configuration of a daemon that is told nothing.
func Default() Config {
	return Config{
		DataDir: "/var/lib/heddle", Socket: local.DefaultSocket, LogLevel: "info",
		ControlPort: 5377, GossipPort: 5378, WireGuardPort: 5379,
		DockerPlugin: docker.DefaultSocket, DockerSocket: "/run/docker.sock",
		PodmanSocket:  "/run/podman/podman.sock",
		SearchDomains: true, FastPath: true,
	}
}

// maxSocketPath is what fits into sockaddr_un with its final NUL (unix(7)).
const maxSocketPath = 107

// Validate checks what can be checked without touching the system.
func (c Config) Validate() error {
	switch {
	case !path.IsAbs(c.DataDir):
		return overlay.Errorf(overlay.Invalid,
			"data-dir %q is not an absolute path; write it as /var/lib/heddle", c.DataDir)
	case !path.IsAbs(c.Socket):
		return overlay.Errorf(overlay.Invalid, "socket %q is not an absolute path; write it as %s",
			c.Socket, local.DefaultSocket)
	case len(c.Socket) > maxSocketPath:
		return overlay.Errorf(overlay.Invalid,
			"socket %q is too long for the kernel; use at most %d bytes", c.Socket, maxSocketPath)
	case c.DockerPlugin != "" &&
		(!path.IsAbs(c.DockerPlugin) || len(c.DockerPlugin) > maxSocketPath):
		return overlay.Errorf(overlay.Invalid,
			"docker-plugin %q is no absolute path of at most %d bytes; write it as %s, or \"\" for none", c.DockerPlugin, maxSocketPath,
			docker.DefaultSocket)
	case c.DockerSocket != "" && !path.IsAbs(c.DockerSocket):
		return overlay.Errorf(overlay.Invalid, "docker-socket %q is not an absolute path; write it as /run/docker.sock, or as \"\" to leave Docker alone", c.DockerSocket)
	case c.PodmanSocket != "" && !path.IsAbs(c.PodmanSocket):
		return overlay.Errorf(overlay.Invalid, "podman-socket %q is not an absolute path; write it as /run/podman/podman.sock, or as \"\" to leave Podman alone", c.PodmanSocket)
	case c.ControlPort == 0:
		return overlay.Errorf(overlay.Invalid,
			"control-port 0 is no port; use 1 to 65535, 5377 if nothing else has it")
	case c.GossipPort == 0:
		return overlay.Errorf(overlay.Invalid,
			"gossip-port 0 is no port; use 1 to 65535, 5378 if nothing else has it")
	case c.WireGuardPort == 0 || c.WireGuardPort > math.MaxUint16-wireGuardStep:
		return overlay.Errorf(overlay.Invalid,
			"wireguard-port %d does not do, since the next but one is used too; use 1 to 65533, 5379 if nothing else has it", c.WireGuardPort)
	case slices.Contains(c.WireGuardPorts(), c.GossipPort):
		return overlay.Errorf(overlay.Invalid,
			"wireguard-port %d takes %d too, which is the gossip-port; give them different ports",
			c.WireGuardPort, c.WireGuardPort+wireGuardStep)
	case c.ControlPort == c.GossipPort:
		return overlay.Errorf(overlay.Invalid,
			"control-port and gossip-port are both %d; give them different ports", c.ControlPort)
	}
	if err := c.validateMetrics(); err != nil {
		return err
	}
	_, err := c.Level()
	return err
}

// validateMetrics refuses a metrics-address that no program could listen at.
func (c Config) validateMetrics() error {
	encrypted := c.MetricsCertificate != ""
	switch {
	case encrypted != (c.MetricsKey != ""):
		return overlay.Errorf(overlay.Invalid,
			"metrics-certificate and metrics-key go together; name both files, or none")
	case c.DashboardTokenFile != "" && (!encrypted || c.MetricsAddress == ""):
		return overlay.Errorf(overlay.Invalid, "dashboard-token-file needs metrics-address, metrics-certificate and metrics-key: the page is shown there, and never in the clear")
	case c.MetricsAddress == "":
		return nil
	}
	host, text, err := net.SplitHostPort(c.MetricsAddress)
	port, bad := strconv.ParseUint(text, 10, 16)
	if _, no := netip.ParseAddr(host); err != nil || bad != nil || port == 0 ||
		host != "" && no != nil {
		return overlay.Errorf(overlay.Invalid, "metrics-address %q is no address with a port; write it as 127.0.0.1:5380, or as :5380 for all of this host's", c.MetricsAddress)
	}
	if uint16(port) == c.ControlPort || uint16(port) == c.GossipPort {
		return overlay.Errorf(overlay.Invalid,
			"metrics-address %s has the control-port or the gossip-port; use another, such as 5380",
			c.MetricsAddress)
	}
	return nil
}

// wireGuardStep is from the port of the first WireGuard device to that of the second.
const wireGuardStep = 2

// WireGuardPorts are the UDP ports of the two WireGuard devices.
func (c Config) WireGuardPorts() []uint16 {
	return []uint16{c.WireGuardPort, c.WireGuardPort + wireGuardStep}
}

// Level returns LogLevel, which is case-insensitive, as a slog level.
func (c Config) Level() (slog.Level, error) {
	levels := map[string]slog.Level{
		"debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn,
		"warning": slog.LevelWarn, "error": slog.LevelError,
	}
	l, ok := levels[strings.ToLower(strings.TrimSpace(c.LogLevel))]
	if !ok {
		return 0, overlay.Errorf(overlay.Invalid,
			"log-level %q is unknown; use debug, info, warn or error", c.LogLevel)
	}
	return l, nil
}
