package docker

import (
	"context"
	"encoding/json"
	"strings"

	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/overrides"
)

// LabelRestored lists, on an endpoint, the settings that Docker has dropped and heddle has restored.
const LabelRestored = "docker.restored"

// Connection records the settings of a container in one of the engine's networks. When Compose
// recreates a network, it connects the existing containers again without their settings.
type Connection struct {
	Container string `json:"container"` // ID
	Network   string `json:"network"`   // the engine's name, which a recreated network keeps
	NetworkID string `json:"networkID"` // the engine's ID, which it does not
	// Configured is what the engine has in the container's configuration.
	Configured Settings `json:"configured,omitzero"`
	// Dropped is what the engine had in an earlier network of the same name, and no longer has.
	Dropped Settings `json:"dropped,omitzero"`
}

// Settings are what a user has set for a container in a network.
type Settings struct {
	Options map[string]string `json:"options,omitempty"` // see IsEndpointOption
	Aliases []string          `json:"aliases,omitempty"`
	// Others names the settings that the engine applies itself, so that heddle cannot restore them.
	Others []string `json:"others,omitempty"`
}

// IsZero reports whether nothing is set.
func (s Settings) IsZero() bool { return len(s.Options)+len(s.Aliases)+len(s.Others) == 0 }

// IsEndpointOption reports whether a driver option is one of those that heddle applies when a
// container joins, such as its tags.
func IsEndpointOption(key string) bool {
	return !strings.HasPrefix(key, "com.docker.") && key != OptionMAC
}

func endpointOptions(all map[string]json.RawMessage) map[string]string {
	options := map[string]string{}
	for key, raw := range all {
		var value string
		if IsEndpointOption(key) && json.Unmarshal(raw, &value) == nil {
			options[key] = value
		}
	}
	return options
}

// Joining identifies an endpoint that a container is joining. Without an EndpointID, it stands for one
// that is still being created, and only tests whether it could be identified.
type Joining struct {
	NetworkID, EndpointID string // the engine's IDs
	NetworkName           string // heddle's name; empty while that is provisional
	Sandbox               string // the path of the container's network namespace, which may not exist yet
}

// Connections returns the saved connections. The caller must not modify them.
func (d *Driver) Connections() []Connection {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state.Connections
}

// SaveConnections replaces the saved connections.
func (d *Driver) SaveConnections(connections []Connection) error {
	return d.updateState(func(s *State) { s.Connections = connections })
}

// Overrides returns the saved overrides.
func (d *Driver) Overrides() overrides.List {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state.Overrides
}

// SaveOverrides replaces the saved overrides.
func (d *Driver) SaveOverrides(list overrides.List) error {
	return d.updateState(func(s *State) { s.Overrides = list })
}

func (d *Driver) joining(r endpointRequest) Joining {
	joining := Joining{NetworkID: r.NetworkID, EndpointID: r.EndpointID, Sandbox: r.SandboxKey}
	id, _ := d.NetworkOf(r.NetworkID)
	if network, known := d.node.Network(id); known && !IsUnnamed(network) {
		joining.NetworkName = network.Name
	}
	return joining
}

// restoreOptions gives an endpoint without options those that the engine has dropped. It has to wait
// for the join, because the engine cannot be asked about an endpoint that is still being created.
func (d *Driver) restoreOptions(ctx context.Context, r endpointRequest, e *endpoint) error {
	if len(e.options) > 0 || IsSwarmRequest(ctx) {
		return nil
	}

	options, err := d.hooks.DroppedOptions(ctx, d.joining(r))
	if err != nil {
		return err
	}
	return plugin.SetOptions(&e.request, options, plugin.DriverOption)
}
