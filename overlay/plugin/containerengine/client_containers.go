package containerengine

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// Container is a container, running or not.
type Container struct {
	ID        string
	Name      string
	Image     string // ID of its image
	Running   bool
	Unhealthy bool   // the health check is failing or starting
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

	Created time.Time
	Status  string // such as "created", "restarting" or "exited"
	// These are set only by Client.Container.
	Error        string // of the last start
	RestartCount int
	exitCode     int
	isInspected  bool

	// These are set by the inventory.
	isStale    bool        // the container has changed since it was read
	inspectErr string      // of the latest inspection
	restarts   []time.Time // the latest ones by its restart policy, oldest first
	failures   []time.Time // like restarts, without those that followed an exit with 0
	cleanExits int         // exits with 0 whose restarts have not been counted yet
}

// agreesWith reports whether a row of the engine's list shows no change to an inspected container.
func (c Container) agreesWith(row Container) bool {
	sameEndpoint := func(a, b NetworkAttachment) bool {
		return a.Network == b.Network && a.NetworkID == b.NetworkID && a.EndpointID == b.EndpointID
	}
	sameHealth := !c.Running || c.Health == row.Health
	return c.Name == row.Name && c.Status == row.Status && sameHealth && slices.EqualFunc(c.Networks, row.Networks, sameEndpoint)
}

// isSidecar reports whether an inspected container uses the network namespace of another.
func (c Container) isSidecar() bool { return strings.HasPrefix(c.Mode, "container:") }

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
	IPAMConfig docker.StaticAddresses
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
	slices.SortFunc(all, func(a, b NetworkAttachment) int { return strings.Compare(a.Network, b.Network) })
	return all
}

// list returns the containers that match the filters, including stopped ones. It does not wait for a
// container that is starting, and returns its previous state.
func (c *Client) list(ctx context.Context, filters map[string][]string) ([]Container, error) {
	var rows []struct {
		ID              string `json:"Id"`
		Names           []string
		Created         int64
		ImageID         string
		State, Status   string
		Labels          map[string]string
		NetworkSettings networkSettings
	}
	query := url.Values{"all": {"1"}}
	if len(filters) > 0 {
		encoded, _ := json.Marshal(filters)
		query.Set("filters", string(encoded))
	}
	err := c.call(ctx, http.MethodGet, "/containers/json?"+query.Encode(), nil, &rows)

	var containers []Container
	for _, row := range rows {
		isStarting := strings.HasSuffix(row.Status, "(health: starting)")
		containers = append(containers, Container{
			ID:        row.ID,
			Name:      primaryName(row.Names),
			Image:     row.ImageID,
			Created:   time.Unix(row.Created, 0),
			Status:    row.State,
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
		ID           string `json:"Id"`
		Name, Image  string
		Created      time.Time
		RestartCount int
		State        struct {
			Running       bool
			Pid, ExitCode int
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
		Running:  details.State.Running && details.State.Status != "restarting",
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

		Image:        details.Image,
		Created:      details.Created.UTC(),
		Status:       details.State.Status,
		Unhealthy:    slices.Contains([]string{"starting", "unhealthy"}, details.State.Health.Status),
		Error:        details.State.Error,
		RestartCount: details.RestartCount,
		exitCode:     details.State.ExitCode,
		isInspected:  err == nil,
	}
	container.PublishesPorts = len(details.HostConfig.PortBindings) > 0 || details.HostConfig.PublishAllPorts

	restart := details.HostConfig.RestartPolicy.Name
	isFromCompose := details.Config.Labels[composelabel.Service] != ""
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

// connect connects a stopped container to a network.
func (c *Client) connect(ctx context.Context, container string, n Network, config docker.EndpointConfig) error {
	if config.MacAddress != "" && n.Driver == Driver { // Docker discards it from this request
		options := map[string]string{docker.OptionMAC: config.MacAddress}
		maps.Copy(options, config.DriverOpts)
		config.DriverOpts, config.MacAddress = options, ""
	}
	request := map[string]any{"Container": container, "EndpointConfig": config}
	return c.call(ctx, http.MethodPost, "/networks/"+url.PathEscape(n.Name)+"/connect", request, nil)
}

// configOf returns what the user has set for an inspected container in a network. After a start, Docker
// shows a static MAC address as such only for the first network.
func configOf(c Container, a NetworkAttachment) docker.EndpointConfig {
	config := docker.EndpointConfig{
		IPAMConfig: a.IPAMConfig, Aliases: a.Aliases, Links: a.Links, DriverOpts: a.DriverOpts, GwPriority: a.GwPriority,
	}
	if c.Mode == a.Network {
		config.MacAddress = c.MAC
	} else if a.NetworkID == "" {
		config.MacAddress = a.MacAddress
	}
	return config
}
