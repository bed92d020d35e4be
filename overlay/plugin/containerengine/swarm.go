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
	// SwarmPlugin is the managed plugin by which a swarm has heddle's networks, and its program.
	// If it were called as Driver is, it would hide that one.
	SwarmPlugin = "heddle-swarm"
	// SwarmTarget is where that program finds the daemon's dockerplugin.DefaultSocket.
	SwarmTarget = "/host/heddle.sock"

	swarmDriver = SwarmPlugin + ":latest"
	// swarmService is the label by which a task's container says which service it is of.
	swarmService = "com.docker.swarm.service.name"
)

// pluginConfig mounts the socket's directory, since each daemon makes the socket anew.
const pluginConfig = `{
	"description": "heddle's networks for the services of a swarm",
	"entrypoint": ["/` + SwarmPlugin + `"],
	"network": {"type": "none"},
	"interface": {"types": ["docker.networkdriver/1.0", "docker.ipamdriver/1.0"], "socket": %q},
	"mounts": [{"source": %q, "destination": %q, "type": "bind", "options": ["rbind"]}]
}`

// InstallSwarmPlugin makes the plugin of a static program, unless it is there, and enables it.
func (c *Client) InstallSwarmPlugin(ctx context.Context, program []byte) error {
	var plugin struct{ Enabled bool }
	err := c.call(ctx, http.MethodGet, "/plugins/"+swarmDriver+"/json", nil, &plugin)
	if overlay.KindOf(err) == overlay.NotFound {
		err = c.call(ctx, http.MethodPost, "/plugins/create?name="+swarmDriver,
			pluginArchive(program), nil)
	}
	if err != nil || plugin.Enabled {
		return err
	}
	return c.call(ctx, http.MethodPost, "/plugins/"+swarmDriver+"/enable?timeout=30", nil, nil)
}

// archive is a request's body that is a tar, not JSON.
type archive []byte

func pluginArchive(program []byte) archive {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	add := func(name string, data []byte) { // to memory, which does not fail
		_ = w.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(data))})
		_, _ = w.Write(data)
	}
	dir, socket := path.Split(docker.DefaultSocket)
	add("config.json", fmt.Appendf(nil, pluginConfig, socket, dir, path.Dir(SwarmTarget)))
	add("rootfs/"+SwarmPlugin, program)
	_ = w.Close()
	return b.Bytes()
}

// CreateSwarmNetwork lets this host's tasks be in a network: a swarm passes no options on, and
// reads them on each host from NAME-swarm-config. On a manager of the swarm it also makes the
// swarm's NAME-swarm. It returns the names of those that are there now.
func (c *Client) CreateSwarmNetwork(ctx context.Context, n overlay.Network) ([]string, error) {
	name := strings.ReplaceAll(n.Name, ".", "-") + "-swarm" // a swarm's has no dot
	config := requestFor(n)
	config.Name, config.ConfigOnly, config.IPAM.Driver = name+"-config", true, swarmDriver
	config.Driver, config.Internal = "", false // these are the swarm's network's to say
	if err := c.createOnce(ctx, config.Name, config, func(is Network) bool {
		return is.Options[docker.OptionID] == string(n.ID)
	}); err != nil {
		return nil, err
	}
	var info struct {
		Swarm struct{ ControlAvailable bool }
	}
	err := c.call(ctx, http.MethodGet, "/info", nil, &info)
	if err != nil || !info.Swarm.ControlAvailable {
		return []string{config.Name}, err
	}
	return []string{config.Name, name}, c.createOnce(ctx, name, map[string]any{
		"Name": name, "Driver": swarmDriver, "Scope": "swarm", "Attachable": true,
		"Internal": n.Internal, "ConfigFrom": map[string]string{"Network": config.Name},
	}, func(is Network) bool { return is.Driver == swarmDriver })
}

// createOnce makes a network, unless the one of its name is right.
func (c *Client) createOnce(
	ctx context.Context, name string, request any, right func(Network) bool,
) error {
	all, err := c.Networks(ctx)
	switch i := slices.IndexFunc(all, func(n Network) bool { return n.Name == name }); {
	case err != nil:
		return err
	case i < 0:
		return c.call(ctx, http.MethodPost, "/networks/create", request, nil)
	case !right(all[i]):
		return overlay.Errorf(overlay.Exists, "Docker has a network %s that stands for another; remove it with `docker network rm %s`", name, name)
	}
	return nil
}
