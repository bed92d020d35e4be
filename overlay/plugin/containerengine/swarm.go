package containerengine

import (
	"archive/tar"
	"bytes"
	"context"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

const (
	// SwarmPlugin is the name of the managed plugin that gives Swarm access to heddle networks, and
	// of its binary. It differs from Driver, which it would otherwise shadow.
	SwarmPlugin = "heddle-swarm"
	// SwarmTarget is the path of docker.DefaultSocket inside the plugin's container.
	SwarmTarget = "/host/heddle.sock"

	swarmDriver = SwarmPlugin + ":latest"
	// swarmService is the label in which Swarm stores the service name of a task's container.
	swarmService = "com.docker.swarm.service.name"
)

// pluginConfig mounts the socket's directory, because the daemon recreates the socket at every
// start.
const pluginConfig = `{
	"description": "heddle's networks for the services of a swarm",
	"entrypoint": ["/` + SwarmPlugin + `"],
	"network": {"type": "none"},
	"interface": {"types": ["docker.networkdriver/1.0", "docker.ipamdriver/1.0"], "socket": %q},
	"mounts": [{"source": %q, "destination": %q, "type": "bind", "options": ["rbind"]}]
}`

// InstallSwarmPlugin creates the plugin from a static binary, unless it already exists, and enables
// it.
func (c *Client) InstallSwarmPlugin(ctx context.Context, binary []byte) error {
	var plugin struct{ Enabled bool }
	err := c.call(ctx, http.MethodGet, "/plugins/"+swarmDriver+"/json", nil, &plugin)
	if overlay.KindOf(err) == overlay.NotFound {
		err = c.call(ctx, http.MethodPost, "/plugins/create?name="+swarmDriver, pluginArchive(binary), nil)
	}
	if err != nil || plugin.Enabled {
		return err
	}
	return c.call(ctx, http.MethodPost, "/plugins/"+swarmDriver+"/enable?timeout=30", nil, nil)
}

// archive is a request body that is sent as a tar archive instead of JSON.
type archive []byte

func pluginArchive(binary []byte) archive {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	add := func(name string, data []byte) { // writing to memory cannot fail
		_ = w.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(data))})
		_, _ = w.Write(data)
	}

	dir, socket := path.Split(docker.DefaultSocket)
	add("config.json", fmt.Appendf(nil, pluginConfig, socket, dir, path.Dir(SwarmTarget)))
	add("rootfs/"+SwarmPlugin, binary)
	_ = w.Close()
	return b.Bytes()
}

// CreateSwarmNetwork makes a network available to Swarm tasks on this host. Swarm does not
// distribute driver options, so each host reads them from the config-only network
// NAME-swarm-config. On a Swarm manager, it also creates the Swarm network NAME-swarm. It returns
// the names of the networks that now exist.
func (c *Client) CreateSwarmNetwork(ctx context.Context, n overlay.Network) ([]string, error) {
	name := strings.ReplaceAll(n.Name, ".", "-") + "-swarm" // Swarm network names cannot contain dots

	config := networkRequestFor(n)
	config.Name = name + "-config"
	config.ConfigOnly = true
	config.IPAM.Driver = swarmDriver
	config.Driver, config.Internal = "", false // these are set on the Swarm network
	hasSameID := func(existing Network) bool { return existing.Options[docker.OptionID] == string(n.ID) }
	if err := c.createOnce(ctx, config.Name, config, hasSameID); err != nil {
		return nil, err
	}

	var info struct {
		Swarm struct{ ControlAvailable bool }
	}
	err := c.call(ctx, http.MethodGet, "/info", nil, &info)
	if err != nil || !info.Swarm.ControlAvailable {
		return []string{config.Name}, err
	}

	request := map[string]any{
		"Name":       name,
		"Driver":     swarmDriver,
		"Scope":      "swarm",
		"Attachable": true,
		"Internal":   n.Internal,
		"ConfigFrom": map[string]string{"Network": config.Name},
	}
	hasSameDriver := func(existing Network) bool { return existing.Driver == swarmDriver }
	return []string{config.Name, name}, c.createOnce(ctx, name, request, hasSameDriver)
}

// createOnce creates a network unless one with that name exists. An existing one must satisfy matches.
func (c *Client) createOnce(ctx context.Context, name string, request any, matches func(Network) bool) error {
	networks, err := c.Networks(ctx)
	if err != nil {
		return err
	}

	i := slices.IndexFunc(networks, func(n Network) bool { return n.Name == name })
	if i < 0 {
		return c.call(ctx, http.MethodPost, "/networks/create", request, nil)
	}
	if !matches(networks[i]) {
		return overlay.Errorf(overlay.Exists,
			"Docker network %s already exists and maps to a different network; remove it with `docker network rm %s`",
			name, name)
	}
	return nil
}
