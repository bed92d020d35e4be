// Package config defines the daemon's per-host configuration: the keys of heddle.toml, their
// defaults and their validation.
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

	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/problem"
)

// DefaultFile is the configuration file that is read, if it exists, unless another is specified.
const DefaultFile = "/etc/heddle/heddle.toml"

// Config is the daemon's per-host configuration. Keys in the file have the same names as the flags.
// Cluster-wide settings are passed to init instead.
type Config struct {
	DataDir     string `toml:"data-dir"`     // absolute path; created with mode 0700
	Socket      string `toml:"socket"`       // absolute path of the local API socket
	SocketGroup string `toml:"socket-group"` // group with access to the socket; "" for root only
	LogLevel    string `toml:"log-level"`    // debug, info, warn or error
	ControlPort uint16 `toml:"control-port"` // TCP, for the control API and Raft
	GossipPort  uint16 `toml:"gossip-port"`  // TCP and UDP

	// WireGuardPort is the UDP port for encrypted networks. This port + 2 is also used.
	WireGuardPort uint16 `toml:"wireguard-port"`
	// DevicePort is the UDP port to which laptops and phones connect. It is open only while the node
	// has a device.
	DevicePort uint16 `toml:"device-port"`

	// DockerPlugin is the absolute path of the Docker plugin socket, or "" to disable the plugin.
	DockerPlugin string `toml:"docker-plugin"`
	// DockerSocket is the API socket of the Docker engine in which heddle's networks appear, or "".
	DockerSocket string `toml:"docker-socket"`
	// PodmanSocket is the API socket of the Podman service whose containers can be attached, or "".
	PodmanSocket string `toml:"podman-socket"`

	// SearchDomains applies the host's DNS search domains to workloads' queries.
	SearchDomains bool `toml:"search-domains"`
	// FastPath enables the eBPF fast path for overlay traffic, if the kernel supports it.
	FastPath bool `toml:"fast-path"`

	// MetricsAddress is the TCP address, such as "10.0.0.5:5380", on which metrics are served
	// without authentication, or "".
	MetricsAddress string `toml:"metrics-address"`
	// MetricsCertificate and MetricsKey are PEM files that enable TLS on MetricsAddress.
	MetricsCertificate string `toml:"metrics-certificate"`
	MetricsKey         string `toml:"metrics-key"`
	// DashboardTokenFile holds the token for the dashboard on MetricsAddress. "" disables the
	// dashboard.
	DashboardTokenFile string `toml:"dashboard-token-file"`

	// Silence lists the problems that this node does not report.
	Silence []problem.Code `toml:"silence"`
}

// Default returns the default configuration.
func Default() Config {
	return Config{
		DataDir:       "/var/lib/heddle",
		Socket:        local.DefaultSocket,
		LogLevel:      "info",
		ControlPort:   5377,
		GossipPort:    5378,
		WireGuardPort: 5379,
		DevicePort:    5382,
		DockerPlugin:  docker.DefaultSocket,
		DockerSocket:  "/run/docker.sock",
		PodmanSocket:  "/run/podman/podman.sock",
		SearchDomains: true,
		FastPath:      true,
	}
}

// maxSocketPath is the longest path that fits in sockaddr_un with its trailing NUL; see unix(7).
const maxSocketPath = 107

// Validate checks the configuration without accessing the system.
func (c Config) Validate() error {
	if err := c.validatePaths(); err != nil {
		return err
	}
	if err := c.validatePorts(); err != nil {
		return err
	}
	if err := c.validateMetrics(); err != nil {
		return err
	}
	for _, code := range c.Silence {
		if _, known := problems.KindOf(code); !known {
			return overlay.Errorf(overlay.Invalid,
				"invalid silence %.200q: must be a code that `heddle status` prints, such as %s", code, problem.GatewayAsClient)
		}
	}
	_, err := c.Level()
	return err
}

// validatePaths checks the data directory and the sockets.
func (c Config) validatePaths() error {
	if !path.IsAbs(c.DataDir) {
		return overlay.Errorf(overlay.Invalid,
			"invalid data-dir %.200q: must be an absolute path, such as /var/lib/heddle", c.DataDir)
	}

	if !path.IsAbs(c.Socket) {
		return overlay.Errorf(overlay.Invalid,
			"invalid socket %.200q: must be an absolute path, such as %s", c.Socket, local.DefaultSocket)
	}
	if len(c.Socket) > maxSocketPath {
		return overlay.Errorf(overlay.Invalid,
			"invalid socket %.200q: the kernel limits socket paths to %d bytes", c.Socket, maxSocketPath)
	}

	// The sockets for container engines are optional.
	isValidPlugin := path.IsAbs(c.DockerPlugin) && len(c.DockerPlugin) <= maxSocketPath
	if c.DockerPlugin != "" && !isValidPlugin {
		return overlay.Errorf(overlay.Invalid,
			"invalid docker-plugin %.200q: must be an absolute path of at most %d bytes, such as %s, or \"\" to disable it",
			c.DockerPlugin, maxSocketPath, docker.DefaultSocket)
	}
	if c.DockerSocket != "" && !path.IsAbs(c.DockerSocket) {
		return overlay.Errorf(overlay.Invalid,
			"invalid docker-socket %.200q: must be an absolute path, such as /run/docker.sock, or \"\" to disable it",
			c.DockerSocket)
	}
	if c.PodmanSocket != "" && !path.IsAbs(c.PodmanSocket) {
		return overlay.Errorf(overlay.Invalid,
			"invalid podman-socket %.200q: must be an absolute path, such as /run/podman/podman.sock, or \"\" to disable it",
			c.PodmanSocket)
	}
	return nil
}

// validatePorts checks the ports that nodes and devices connect to.
func (c Config) validatePorts() error {
	if c.ControlPort == 0 {
		return overlay.Errorf(overlay.Invalid,
			"invalid control-port 0: must be between 1 and 65535 (default 5377)")
	}
	if c.GossipPort == 0 {
		return overlay.Errorf(overlay.Invalid,
			"invalid gossip-port 0: must be between 1 and 65535 (default 5378)")
	}

	if c.WireGuardPort == 0 || c.WireGuardPort > math.MaxUint16-wireGuardStep {
		return overlay.Errorf(overlay.Invalid,
			"invalid wireguard-port %d: must be between 1 and 65533, because port + 2 is also used (default 5379)",
			c.WireGuardPort)
	}
	if slices.Contains(c.WireGuardPorts(), c.GossipPort) {
		return overlay.Errorf(overlay.Invalid,
			"wireguard-port %d, which also uses %d, conflicts with gossip-port; use different ports",
			c.WireGuardPort, c.WireGuardPort+wireGuardStep)
	}

	if c.DevicePort == 0 {
		return overlay.Errorf(overlay.Invalid,
			"invalid device-port 0: must be between 1 and 65535 (default 5382)")
	}
	if c.ControlPort == c.GossipPort {
		return overlay.Errorf(overlay.Invalid,
			"control-port and gossip-port are both %d; use different ports", c.ControlPort)
	}
	return nil
}

// validateMetrics checks the metrics and dashboard settings.
func (c Config) validateMetrics() error {
	hasCertificate := c.MetricsCertificate != ""
	hasKey := c.MetricsKey != ""
	if hasCertificate != hasKey {
		return overlay.Errorf(overlay.Invalid, "metrics-certificate and metrics-key must be set together")
	}

	servesTLS := hasCertificate && c.MetricsAddress != ""
	if c.DashboardTokenFile != "" && !servesTLS {
		return overlay.Errorf(overlay.Invalid,
			"dashboard-token-file requires metrics-address, metrics-certificate and metrics-key, because the dashboard is only served over TLS")
	}
	if c.MetricsAddress == "" {
		return nil
	}

	port, ok := listenPort(c.MetricsAddress)
	if !ok {
		return overlay.Errorf(overlay.Invalid,
			"invalid metrics-address %.200q: must be an IP address and port, such as 127.0.0.1:5380, or :5380 for all addresses",
			c.MetricsAddress)
	}
	if port == c.ControlPort || port == c.GossipPort {
		return overlay.Errorf(overlay.Invalid,
			"metrics-address %s conflicts with control-port or gossip-port; use another port, such as 5380",
			c.MetricsAddress)
	}
	return nil
}

// MetricsListener returns where a valid configuration serves metrics, or zero if it does not.
func (c Config) MetricsListener() overlay.MetricsListener {
	port, ok := listenPort(c.MetricsAddress)
	if !ok {
		return overlay.MetricsListener{}
	}
	bound, _ := netip.ParseAddrPort(c.MetricsAddress) // zero for ":PORT"
	return overlay.MetricsListener{Addr: bound.Addr(), Port: port, TLS: c.MetricsCertificate != ""}
}

// listenPort returns the port of a listen address, and whether it has the form IP:PORT or :PORT.
func listenPort(address string) (port uint16, ok bool) {
	host, portText, err := net.SplitHostPort(address)
	if err != nil {
		return 0, false
	}
	if host != "" {
		if _, err := netip.ParseAddr(host); err != nil {
			return 0, false
		}
	}

	number, err := strconv.ParseUint(portText, 10, 16)
	if err != nil || number == 0 {
		return 0, false
	}
	return uint16(number), true
}

// wireGuardStep is the offset between the ports of the two WireGuard devices.
const wireGuardStep = 2

// WireGuardPorts returns the UDP ports of the two WireGuard devices.
func (c Config) WireGuardPorts() []uint16 {
	return []uint16{c.WireGuardPort, c.WireGuardPort + wireGuardStep}
}

var logLevels = map[string]slog.Level{
	"debug":   slog.LevelDebug,
	"info":    slog.LevelInfo,
	"warn":    slog.LevelWarn,
	"warning": slog.LevelWarn,
	"error":   slog.LevelError,
}

// Level returns LogLevel, which is case-insensitive, as a slog level.
func (c Config) Level() (slog.Level, error) {
	level, ok := logLevels[strings.ToLower(strings.TrimSpace(c.LogLevel))]
	if !ok {
		return 0, overlay.Errorf(overlay.Invalid,
			"invalid log-level %.200q: must be debug, info, warn or error", c.LogLevel)
	}
	return level, nil
}
