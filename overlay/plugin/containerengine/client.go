package containerengine

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// Client is a client of the HTTP API of Docker 20.10 or later, or of Podman's compatible API, over
// a Unix socket. It is safe for concurrent use.
type Client struct {
	Socket string // path of the socket
	http   http.Client
}

// NewClient returns a client of the engine at a Unix socket. It does not connect.
func NewClient(socket string) *Client {
	c := &Client{Socket: socket}
	c.http.Transport = &http.Transport{
		DialContext: httpjson.Unix(socket),
		// Close idle connections, so that a socket-activated engine can exit.
		IdleConnTimeout: 10 * time.Second,
	}
	return c
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Version identifies an engine.
type Version struct {
	API    string // the newest supported API version, such as 1.41
	Podman bool
}

// Network is one of the engine's networks.
type Network struct {
	ID      string `json:"Id"`
	Name    string
	Driver  string
	Options map[string]string
	Labels  map[string]string
	IPAM    struct {
		Driver string
		Config []struct{ Subnet, IPRange string }
	}

	// Containers is keyed by container ID. Only Client.Network sets it.
	Containers map[string]struct{ EndpointID string }

	mapsTo overlay.NetworkID // according to the driver; see Follower.engineNetworks
}

// isMirror reports whether a network was created for an existing heddle network.
func (n Network) isMirror() bool { return n.Options[docker.OptionID] != "" }

// Container is a container, running or not.
type Container struct {
	ID        string
	Name      string
	Image     string // ID of its image; set only by Client.Containers
	Running   bool
	Unhealthy bool   // the health check is failing or starting; set only by Client.Containers
	PID       int    // if running; set only by Client.Container
	Mode      string // network mode, such as "host" or "none"; set only by Client.Container
	// DNS lists the servers given with --dns. Only Client.Container sets it.
	DNS []string
	// Failure is the error from the last start of an exited container that has a restart policy.
	Failure  string
	Labels   map[string]string
	Networks []NetworkAttachment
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
}

type settings struct {
	Networks map[string]*NetworkAttachment
}

func (s settings) attachments() (all []NetworkAttachment) {
	for name, p := range s.Networks {
		if p != nil {
			p.Network = name
			all = append(all, *p)
		}
	}
	return all
}

// Version returns the engine's type and API version. It reads the headers of a ping, because Podman
// takes seconds to answer /version.
func (c *Client) Version(ctx context.Context) (Version, error) {
	resp, err := c.do(ctx, http.MethodGet, "/_ping", nil)
	if err != nil {
		return Version{}, err
	}
	defer resp.Body.Close()
	v := Version{
		API: resp.Header.Get("Api-Version"), Podman: resp.Header.Get("Libpod-Api-Version") != "",
	}
	if v.API == "" {
		return v, overlay.Errorf(overlay.Unsupported,
			"the server at %s is not a container engine; set the engine's socket in heddle.toml",
			c.Socket)
	}
	return v, nil
}

// Networks lists the engine's networks.
func (c *Client) Networks(ctx context.Context) (all []Network, err error) {
	err = c.call(ctx, http.MethodGet, "/networks", nil, &all)
	return all, err
}

// Network returns a network with its containers, including those that are still starting.
func (c *Client) Network(ctx context.Context, id string) (n Network, err error) {
	err = c.call(ctx, http.MethodGet, "/networks/"+url.PathEscape(id), nil, &n)
	return n, err
}

// CreateNetwork creates an engine network that maps to a heddle network, and returns its ID in the
// engine.
func (c *Client) CreateNetwork(ctx context.Context, n overlay.Network) (string, error) {
	var created Network
	err := c.call(ctx, http.MethodPost, "/networks/create", requestFor(n), &created)
	return created.ID, err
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
	var r struct {
		Config          struct{ MacAddress string }
		HostConfig      struct{ NetworkMode string }
		NetworkSettings struct{ Networks map[string]endpointConfig }
	}
	if err := c.call(ctx, http.MethodGet, "/containers/"+url.PathEscape(container)+"/json", nil, &r); err != nil {
		return err
	}
	config, connected := r.NetworkSettings.Networks[network]
	if !connected {
		return nil
	}
	// Docker discards the MAC address when it connects a stopped container, and shows only the one
	// for the first network.
	if r.Config.MacAddress != "" && r.HostConfig.NetworkMode == network {
		if config.DriverOpts == nil {
			config.DriverOpts = map[string]string{}
		}
		config.DriverOpts[docker.OptionMAC] = r.Config.MacAddress
	}
	return c.call(ctx, http.MethodPost, "/networks/"+url.PathEscape(network)+"/connect",
		map[string]any{"Container": container, "EndpointConfig": config}, nil)
}

type networkRequest struct {
	Name, Driver                                     string
	CheckDuplicate, Internal, EnableIPv4, EnableIPv6 bool
	ConfigOnly                                       bool `json:",omitempty"`
	IPAM                                             ipam
	Options, Labels                                  map[string]string
}

type ipam struct {
	Driver  string
	Options map[string]string
	Config  []pool
}

type pool struct {
	Subnet  netip.Prefix
	Gateway netip.Addr
	IPRange netip.Prefix `json:",omitzero"`
}

func requestFor(n overlay.Network) networkRequest {
	id := map[string]string{docker.OptionID: string(n.ID)}
	r := networkRequest{
		Name: n.Name, Driver: Driver, CheckDuplicate: true, Internal: n.Internal,
		EnableIPv4: n.IPv4, EnableIPv6: n.IPv6, IPAM: ipam{Driver: Driver, Options: id},
		Options: id, Labels: userLabels(n.Labels),
	}
	for _, s := range n.Subnets {
		r.IPAM.Config = append(r.IPAM.Config, pool{s.Prefix, s.Gateway, s.Range})
	}
	return r
}

// RemoveNetwork removes a network. It succeeds if the network does not exist.
func (c *Client) RemoveNetwork(ctx context.Context, id string) error {
	err := c.call(ctx, http.MethodDelete, "/networks/"+url.PathEscape(id), nil, nil)
	if overlay.KindOf(err) == overlay.NotFound {
		return nil
	}
	return err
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
		NetworkSettings settings
	}
	err := c.call(ctx, http.MethodGet, "/containers/json?all=1", nil, &rows)
	var all []Container
	for _, r := range rows {
		k := Container{
			ID: r.ID, Running: r.State == "running" || r.State == "paused", Labels: r.Labels,
			Networks: r.NetworkSettings.attachments(), Image: r.ImageID,
			Unhealthy: strings.HasSuffix(r.Status, "(health: starting)") ||
				strings.HasSuffix(r.Status, "(unhealthy)"),
		}
		for _, name := range r.Names { // links from other containers appear as /other/name
			if name = strings.TrimPrefix(name, "/"); !strings.Contains(name, "/") {
				k.Name = name
			}
		}
		all = append(all, k)
	}
	return all, err
}

// Container inspects a container by name or ID. If the container is starting, Docker responds only
// after it has started.
func (c *Client) Container(ctx context.Context, ref string) (Container, error) {
	var r struct {
		ID    string `json:"Id"`
		Name  string
		State struct {
			Running       bool
			Pid           int
			Status, Error string
		}
		Config     struct{ Labels map[string]string }
		HostConfig struct {
			NetworkMode   string
			DNS           []string `json:"Dns"`
			RestartPolicy struct{ Name string }
		}
		NetworkSettings settings
	}
	err := c.call(ctx, http.MethodGet, "/containers/"+url.PathEscape(ref)+"/json", nil, &r)
	if p := r.HostConfig.RestartPolicy.Name; r.State.Status != "exited" || p == "" || p == "no" {
		r.State.Error = ""
	}
	return Container{
		ID: r.ID, Name: strings.TrimPrefix(r.Name, "/"), Running: r.State.Running, PID: r.State.Pid,
		Mode: r.HostConfig.NetworkMode, DNS: r.HostConfig.DNS, Failure: r.State.Error,
		Labels: r.Config.Labels, Networks: r.NetworkSettings.attachments(),
	}, err
}

// Start starts a container.
func (c *Client) Start(ctx context.Context, id string) error {
	return c.call(ctx, http.MethodPost, "/containers/"+url.PathEscape(id)+"/start", nil, nil)
}

// Watch calls changed once at the start, and then whenever a network or container is created,
// removed, connected, disconnected, started, stopped or renamed, or its health changes. The action
// is the engine's name for the event. Watch returns when the engine stops or ctx is done.
func (c *Client) Watch(ctx context.Context, changed func(action string)) error {
	filter := `{"type":["network","container"],"event":` +
		`["create","connect","disconnect","destroy","remove","rename","start","die",` +
		`"health_status"]}`
	resp, err := c.do(ctx, http.MethodGet, "/events?filters="+url.QueryEscape(filter), nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	changed("")
	for d := json.NewDecoder(resp.Body); ; {
		var e struct{ Action string }
		if err := d.Decode(&e); err != nil {
			return overlay.Errorf(overlay.Unavailable,
				"the event stream of the container engine at %s ended: %w", c.Socket, err)
		}
		changed(e.Action)
	}
}

func (c *Client) call(ctx context.Context, method, path string, body, reply any) error {
	resp, err := c.do(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if reply == nil {
		return nil
	}
	if err := json.NewDecoder(resp.Body).Decode(reply); err != nil {
		return overlay.Errorf(overlay.Unavailable,
			"invalid response from the container engine at %s: %w", c.Socket, err)
	}
	return nil
}

// maxErrorBody limits how much of an error response is read.
const maxErrorBody = 64 << 10

// do sends a request. The path has no API version, so every engine uses its newest one.
func (c *Client) do(ctx context.Context, method, path string, body any) (*http.Response, error) {
	var b bytes.Buffer
	mediaType := "application/json"
	if tar, ok := body.(archive); ok {
		b, mediaType = *bytes.NewBuffer(tar), "application/x-tar"
	} else if body != nil {
		if err := json.NewEncoder(&b).Encode(body); err != nil {
			return nil, overlay.Errorf(overlay.Internal,
				"failed to encode a request to the container engine: %w", err)
		}
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://engine"+path, &b)
	if err != nil {
		return nil, overlay.Errorf(overlay.Internal, "%w", err)
	}
	req.Header.Set("Content-Type", mediaType)
	resp, err := c.http.Do(req)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		return nil, fmt.Errorf("%w at %s", ErrAbsent, c.Socket)
	}
	if err != nil {
		return nil, overlay.Errorf(overlay.Unavailable, "request to the container engine at %s failed: %w",
			c.Socket, err)
	}
	if resp.StatusCode < 300 {
		return resp, nil
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(resp.Body, maxErrorBody))
	var apiErr struct{ Message string }
	if json.Unmarshal(text, &apiErr) != nil || apiErr.Message == "" {
		apiErr.Message = resp.Status
	}
	kind := map[int]overlay.Kind{
		http.StatusNotFound: overlay.NotFound, http.StatusConflict: overlay.Exists,
		http.StatusForbidden: overlay.InUse, http.StatusBadRequest: overlay.Invalid,
	}[resp.StatusCode]
	if kind == "" {
		kind = overlay.Unavailable
	}
	return nil, overlay.Errorf(kind, "container engine error: %s",
		strings.ReplaceAll(strings.TrimSpace(apiErr.Message), "\n", "; "))
}

// ErrAbsent means that no engine is listening on the socket.
var ErrAbsent = overlay.Errorf(overlay.Unavailable, "no container engine is listening")
