package rollout

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"path"
	"slices"
	"strings"
)

// definition is what Docker needs in order to create a container again, as `docker inspect` reports it.
type definition struct {
	Config, HostConfig map[string]json.RawMessage
	Mounts             []dockerMount
	NetworkSettings    struct{ Networks map[string]endpointDefinition }
}

type endpointDefinition struct {
	IPAMConfig, Links, Aliases, DriverOpts, GwPriority json.RawMessage `json:",omitempty"`
	IPAddress, MacAddress                              string          `json:",omitempty"`
}

// field decodes a setting. It returns the zero value for one that is absent.
func field[T any](settings map[string]json.RawMessage, key string) (value T) {
	_ = json.Unmarshal(settings[key], &value)
	return value
}

func editable(settings map[string]json.RawMessage) map[string]any {
	values := map[string]any{}
	for key, value := range settings {
		values[key] = value
	}
	return values
}

// sharedNamespaces returns the containers whose namespaces the container shares, by the key in HostConfig.
func (d definition) sharedNamespaces() map[string]string {
	owners := map[string]string{}
	for _, key := range []string{"NetworkMode", "IpcMode", "PidMode"} {
		if id, isShared := strings.CutPrefix(field[string](d.HostConfig, key), "container:"); isShared {
			owners[key] = id
		}
	}
	return owners
}

// request returns the body that creates the container again. owners overrides its sharedNamespaces.
func (d definition) request(image string, owners map[string]string) map[string]any {
	config, hostConfig := editable(d.Config), editable(d.HostConfig)
	config["Image"], config["HostConfig"] = image, hostConfig
	config["NetworkingConfig"] = map[string]any{"EndpointsConfig": d.endpoints()}
	if len(field[[]string](d.Config, "Entrypoint")) == 0 {
		config["Entrypoint"] = []string{""} // or else the image's would apply
	}

	hostConfig["Mounts"] = d.explicitMounts()
	delete(hostConfig, "VolumesFrom")
	for key, id := range owners {
		hostConfig[key] = "container:" + id
	}

	// Docker reports these, but refuses them in such a namespace.
	if d.sharedNamespaces()["NetworkMode"] != "" {
		delete(config, "Hostname")
		delete(config, "ExposedPorts")
	}
	if field[string](d.HostConfig, "UTSMode") == "host" {
		delete(config, "Hostname")
	}
	return config
}

// endpoints keeps every MAC address, because Docker does not say which were configured. The exception is one
// that an older Docker has derived from a dynamic IP address, which another container may get.
func (d definition) endpoints() map[string]endpointDefinition {
	endpoints := maps.Clone(d.NetworkSettings.Networks)
	for name, e := range endpoints {
		if derived := append(net.HardwareAddr{0x02, 0x42}, net.ParseIP(e.IPAddress).To4()...); e.MacAddress == derived.String() {
			e.MacAddress = ""
		}
		e.IPAddress = ""
		endpoints[name] = e
	}
	return endpoints
}

// explicitMounts adds the anonymous volumes to HostConfig.Mounts, and the mounts from other containers, which
// may have been replaced.
func (d definition) explicitMounts() []map[string]any {
	mounts := field[[]map[string]any](d.HostConfig, "Mounts")
	isInBinds := map[string]bool{}
	for _, bind := range field[[]string](d.HostConfig, "Binds") {
		if parts := strings.Split(bind, ":"); len(parts) > 1 {
			isInBinds[path.Clean(parts[1])] = true
		}
	}

	for _, m := range d.Mounts {
		if isInBinds[m.Destination] || !m.isStorage() {
			continue
		}
		i := slices.IndexFunc(mounts, func(spec map[string]any) bool { return path.Clean(fmt.Sprint(spec["Target"])) == m.Destination })
		if i < 0 {
			mounts = append(mounts, m.spec())
		} else if m.Type == "volume" {
			mounts[i]["Source"] = m.Name
		}
	}
	return mounts
}

// inheritableMounts returns the mounts that Compose may pass on to a successor. A tmpfs keeps Docker from
// creating a volume where the image declares one.
func (d definition) inheritableMounts() (mounts []map[string]any, binds []string) {
	isUncovered := map[string]bool{}
	for target := range field[map[string]struct{}](d.Config, "Volumes") {
		isUncovered[path.Clean(target)] = true
	}

	type mountSpec struct {
		Target        string
		VolumeOptions struct{ Subpath string }
	}
	hasSubpath := map[string]bool{} // which may be a file
	for _, spec := range field[[]mountSpec](d.HostConfig, "Mounts") {
		hasSubpath[path.Clean(spec.Target)] = spec.VolumeOptions.Subpath != ""
	}

	for _, m := range d.Mounts {
		switch {
		case m.Type == "volume" && !hasSubpath[m.Destination]:
			spec := m.spec()
			spec["VolumeOptions"] = map[string]bool{"NoCopy": true}
			mounts = append(mounts, spec)
		case m.Type == "bind" && isUncovered[m.Destination] && m.RW:
			binds = append(binds, m.Source+":"+m.Destination) // in this form, the source need not exist
		default:
			continue
		}
		delete(isUncovered, m.Destination)
	}
	for target := range isUncovered {
		mounts = append(mounts, map[string]any{"Type": "tmpfs", "Target": target})
	}
	return mounts, binds
}

func (m dockerMount) spec() map[string]any {
	return map[string]any{"Type": m.Type, "Source": m.origin(), "Target": m.Destination, "ReadOnly": !m.RW}
}
