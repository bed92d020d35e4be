package containerengine

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strings"

	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// Container is a container, running or not.
type Container struct {
	ID        string
	Name      string
	Image     string // ID of its image; set only by Client.Containers
	Running   bool
	Unhealthy bool   // the health check is failing or starting; set only by Client.Containers
	PID       int    // if running; set only by Client.Container
	Mode      string // network mode, such as "host" or "none"; set only by Client.Container
	Hostname  string // set only by Client.Container
	MAC       string // static address in the network named by Mode; set only by Client.Container
	// DNS lists the servers given with --dns. Only Client.Container sets it.
	DNS []string
	// ResolvConf is the host's path of the container's resolv.conf. Only Client.Container sets it.
	ResolvConf string
	// PublishesPorts is true with -p or -P. Only Client.Container sets it.
	PublishesPorts bool
	// Failure is the error from the last start of a stopped container that has a restart policy. One
	// that has never run counts only if Compose created it, because it may replace one that was running.
	Failure  string
	Labels   map[string]string
	Networks []NetworkAttachment

	// Health is as in health.Lifecycle, if the container is running. Podman's list does not have it.
	Health string
	// StopSignal and StopTimeout are set only by Client.Container.
	StopSignal  int
	StopTimeout *int // in seconds; nil for the engine's default, and negative for no limit
}

// NetworkAttachment is a container's connection to one of the engine's networks.
type NetworkAttachment struct {
	// Network is the name, ID or ID prefix that was given when the container was created.
	Network    string
	NetworkID  string   // empty if the container was never started
	EndpointID string   // empty while the container is not running
	Aliases    []string // set only by Client.Container
	// DNSNames has the host name and the short ID, which Aliases has lacked since Docker 26.
	DNSNames []string
	// DriverOpts is set only by Client.Container.
	DriverOpts map[string]string
	MacAddress string   // while the container runs
	Links      []string // set only by Client.Container

	IPAddress, GlobalIPv6Address string // while the container runs
	Gateway, IPv6Gateway         string

	GwPriority int
	IPAMConfig struct { // the static addresses
		IPv4Address, IPv6Address string
		LinkLocalIPs             []string
	}
}

type networkSettings struct {
	Networks map[string]*NetworkAttachment
}

func (s networkSettings) attachments() (all []NetworkAttachment) {
	for name, attachment := range s.Networks {
		if attachment != nil {
			attachment.Network = name
			all = append(all, *attachment)
		}
	}
	return all
}

// Containers lists all containers, including stopped ones. It does not wait for a container that is
// starting, and returns its previous state.
func (c *Client) Containers(ctx context.Context) ([]Container, error) {
	var rows []struct {
		ID              string `json:"Id"`
		Names           []string
		ImageID         string
		State, Status   string
		Labels          map[string]string
		NetworkSettings networkSettings
	}
	err := c.call(ctx, http.MethodGet, "/containers/json?all=1", nil, &rows)

	var containers []Container
	for _, row := range rows {
		isStarting := strings.HasSuffix(row.Status, "(health: starting)")
		containers = append(containers, Container{
			ID:        row.ID,
			Name:      primaryName(row.Names),
			Image:     row.ImageID,
			Running:   row.State == "running" || row.State == "paused",
			Unhealthy: isStarting || strings.HasSuffix(row.Status, "(unhealthy)"),
			Health:    healthOf(row.State, listedHealth(row.Status)),
			Labels:    row.Labels,
			Networks:  row.NetworkSettings.attachments(),
		})
	}
	return containers, err
}

// primaryName returns a container's own name from the engine's list, in which links from other
// containers appear as /other/name.
func primaryName(names []string) (primary string) {
	for _, name := range names {
		if name = strings.TrimPrefix(name, "/"); !strings.Contains(name, "/") {
			primary = name
		}
	}
	return primary
}

// Container inspects a container by name or ID. If the container is starting, Docker responds only
// after it has started.
func (c *Client) Container(ctx context.Context, ref string) (Container, error) {
	var details struct {
		ID    string `json:"Id"`
		Name  string
		State struct {
			Running       bool
			Pid           int
			Status, Error string
			Health        inspectedHealth
		}
		Config struct {
			Labels      map[string]string
			Hostname    string
			MacAddress  string
			StopSignal  string
			StopTimeout *int
			Healthcheck struct{ Retries int }
		}
		HostConfig struct {
			NetworkMode   string
			DNS           []string `json:"Dns"`
			RestartPolicy struct{ Name string }

			PortBindings    map[string]json.RawMessage
			PublishAllPorts bool
		}
		NetworkSettings networkSettings
		ResolvConfPath  string
	}
	err := c.inspectContainer(ctx, ref, &details)

	container := Container{
		ID:       details.ID,
		Name:     strings.TrimPrefix(details.Name, "/"),
		Running:  details.State.Running,
		PID:      details.State.Pid,
		Mode:     details.HostConfig.NetworkMode,
		Hostname: details.Config.Hostname,
		MAC:      details.Config.MacAddress,
		DNS:      details.HostConfig.DNS,
		Labels:   details.Config.Labels,
		Networks: details.NetworkSettings.attachments(),

		Health:      healthOf(details.State.Status, details.State.Health.status(details.Config.Healthcheck.Retries)),
		StopSignal:  stopSignal(details.Config.StopSignal),
		StopTimeout: details.Config.StopTimeout,
		ResolvConf:  details.ResolvConfPath,
	}
	container.PublishesPorts = len(details.HostConfig.PortBindings) > 0 || details.HostConfig.PublishAllPorts

	restart := details.HostConfig.RestartPolicy.Name
	isFromCompose := details.Config.Labels["com.docker.compose.service"] != ""
	shouldRun := details.State.Status == "exited" || details.State.Status == "created" && isFromCompose
	if shouldRun && restart != "" && restart != "no" {
		container.Failure = details.State.Error
	}
	return container, err
}

// inspectContainer decodes the engine's description of a container into details.
func (c *Client) inspectContainer(ctx context.Context, ref string, details any) error {
	return c.call(ctx, http.MethodGet, "/containers/"+url.PathEscape(ref)+"/json", nil, details)
}

// Start starts a container.
func (c *Client) Start(ctx context.Context, id string) error {
	return c.call(ctx, http.MethodPost, "/containers/"+url.PathEscape(id)+"/start", nil, nil)
}

// Reconnect connects a stopped container to the network that now has the name of one of its
// networks, with the endpoint settings that the user gave it.
func (c *Client) Reconnect(ctx context.Context, container, network string) error {
	type endpointConfig struct {
		IPAMConfig     json.RawMessage `json:",omitempty"`
		Links, Aliases []string
		DriverOpts     map[string]string
		GwPriority     int
	}
	var details struct {
		Config          struct{ MacAddress string }
		HostConfig      struct{ NetworkMode string }
		NetworkSettings struct{ Networks map[string]endpointConfig }
	}
	if err := c.inspectContainer(ctx, container, &details); err != nil {
		return err
	}

	config, connected := details.NetworkSettings.Networks[network]
	if !connected {
		return nil
	}

	// Docker discards the MAC address when it connects a stopped container, and shows only the one
	// for the first network.
	if details.Config.MacAddress != "" && details.HostConfig.NetworkMode == network {
		if config.DriverOpts == nil {
			config.DriverOpts = map[string]string{}
		}
		config.DriverOpts[docker.OptionMAC] = details.Config.MacAddress
	}

	request := map[string]any{"Container": container, "EndpointConfig": config}
	return c.call(ctx, http.MethodPost, "/networks/"+url.PathEscape(network)+"/connect", request, nil)
}
