package containerengine

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// DroppedOptions returns the options that the engine has dropped from a container that is joining a
// network without any. It calls the engine only if some container may have lost settings there.
func (f *Follower) DroppedOptions(ctx context.Context, j docker.Joining) (map[string]string, error) {
	if f.networks == nil {
		return nil, nil
	}
	anySettings, anyOptions := mayRestore(f.networks.Connections(), j)
	if !anySettings {
		return nil, nil
	}

	c, n, err := f.identify(ctx, j)
	if err == nil {
		return f.restore(c, n)
	}
	if !anyOptions || overlay.KindOf(err) == overlay.NotFound { // the latter is not in this engine
		return nil, nil
	}

	// Docker does not respond while it starts containers at boot. The wording makes this a failure
	// for isDriverFailure, so the container is started when Docker does respond.
	f.restartLoop.changed.Send()
	return nil, overlay.Errorf(overlay.Unavailable,
		"plugin %q cannot tell whether this container lost its endpoint options when its network was recreated: %v; start the container again",
		Driver, err)
}

// mayRestore reports whether a joining container may be one with settings to restore, and whether those
// may include options.
func mayRestore(saved []docker.Connection, j docker.Joining) (anySettings, anyOptions bool) {
	for _, c := range saved {
		if c.NetworkID != j.NetworkID && c.Network != j.NetworkName && j.NetworkName != "" {
			continue
		}
		s := settingsToRestore(c, j.NetworkID)
		anySettings = anySettings || !s.IsZero()
		anyOptions = anyOptions || len(s.Options) > 0
	}
	return anySettings, anyOptions
}

// identify returns the container and the network of a joining endpoint. The container cannot be
// inspected meanwhile, but the network lists the endpoint under the container's name.
func (f *Follower) identify(ctx context.Context, j docker.Joining) (Container, Network, error) {
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()

	if j.EndpointID == "" {
		_, err := f.Version(ctx)
		return Container{}, Network{}, cmp.Or(err, overlay.Errorf(overlay.NotFound, "the endpoint does not exist yet"))
	}

	n, err := f.Network(ctx, j.NetworkID)
	if err != nil {
		return Container{}, n, err
	}
	containers, err := f.Containers(ctx)
	if err != nil {
		return Container{}, n, err
	}

	for _, e := range n.Containers {
		i := slices.IndexFunc(containers, func(c Container) bool { return c.Name == e.Name })
		if e.EndpointID == j.EndpointID && i >= 0 {
			return containers[i], n, nil
		}
	}
	return Container{}, n, overlay.Errorf(overlay.Unavailable, "Docker lists no container for endpoint %.12s", j.EndpointID)
}

// restore returns the options to restore for a container that is joining a network. If the user has
// connected it without options, it forgets them instead.
func (f *Follower) restore(c Container, n Network) (map[string]string, error) {
	all := f.networks.Connections()
	i := indexOfConnection(all, c.ID, n.Name)
	if i < 0 {
		return nil, nil
	}
	settings := settingsToRestore(all[i], n.ID)
	if settings.IsZero() {
		return nil, nil
	}

	// The engine's list has the state before this join. It lacks the attachment if the container is
	// connected while it runs, which Compose does not do, and the network's ID until the first start.
	a, wasConnected := attachmentTo(c, n)
	isRecreated := all[i].NetworkID != n.ID
	if isRestart := a.NetworkID == n.ID; !wasConnected || !isRecreated && !isRestart {
		return nil, f.forgetConnection(c.ID, n.Name)
	}

	if len(settings.Options)+len(settings.Aliases) > 0 {
		f.log.Warn("restoring settings that Docker dropped from a container when its network was recreated",
			"container", c.Name, "network", n.Name, "options", settings.Options, "aliases", settings.Aliases)
	}
	return settings.Options, nil
}

func (f *Follower) forgetConnection(container, network string) error {
	return f.updateConnections(func(saved []docker.Connection) []docker.Connection {
		if i := indexOfConnection(saved, container, network); i >= 0 {
			return slices.Delete(saved, i, i+1)
		}
		return saved
	})
}

// withRestored returns a copy of infos with the settings that were restored for each endpoint.
func withRestored(
	infos map[string]endpointInfo, containers []Container, saved []docker.Connection,
) map[string]endpointInfo {
	infos = maps.Clone(infos)
	for _, c := range containers {
		for _, a := range c.Networks {
			info, known := infos[a.EndpointID]
			i := indexOfConnection(saved, c.ID, a.Network)
			if !known || i < 0 || saved[i].NetworkID != a.NetworkID {
				continue
			}
			info.aliases = slices.Concat(info.aliases, saved[i].Dropped.Aliases)
			info.restored = restoredNames(saved[i].Dropped)
			infos[a.EndpointID] = info
		}
	}
	return infos
}

// restoredNames returns the value of docker.LabelRestored.
func restoredNames(dropped docker.Settings) string {
	names := slices.Sorted(maps.Keys(dropped.Options))
	if len(dropped.Aliases) > 0 {
		names = append(names, "aliases")
	}
	return strings.Join(names, " ")
}

// addRestoredLabel sets docker.LabelRestored, unless that would displace one of the user's labels.
func addRestoredLabel(labels map[string]string, restored string) {
	fits := len(labels) < overlay.MaxLabels && overlay.ValidateLabel(docker.LabelRestored, restored) == nil
	if restored != "" && fits {
		labels[docker.LabelRestored] = restored
	}
}
