package containerengine

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// DroppedOptions returns the options that the engine has dropped from a container that is joining a
// network without any. It calls the engine only if that container may have lost settings there.
func (f *Follower) DroppedOptions(ctx context.Context, j docker.Joining) (map[string]string, error) {
	if f.networks == nil {
		return nil, nil
	}
	candidates := mayRestore(f.networks.Connections(), j)
	if len(candidates) == 0 {
		return nil, nil
	}
	id := containerIn(j.Sandbox)
	candidates = slices.DeleteFunc(candidates, func(c docker.Connection) bool { return id != "" && c.Container != id })
	if len(candidates) == 0 {
		return nil, nil
	}

	// Only the engine knows whether the user has just connected the container without options.
	c, n, err := f.identify(ctx, j)
	if err == nil {
		return f.restore(c, n)
	}
	hasOptions := func(c docker.Connection) bool { return len(settingsToRestore(c, j.NetworkID).Options) > 0 }
	if !slices.ContainsFunc(candidates, hasOptions) || overlay.KindOf(err) == overlay.NotFound { // not in this engine
		return nil, nil
	}
	if id != "" && j.NetworkName != "" {
		return settingsToRestore(candidates[0], j.NetworkID).Options, nil
	}
	return nil, overlay.Errorf(overlay.Unavailable,
		"cannot tell whether this container lost its endpoint options when its network was recreated: %v; start the container again", err)
}

// mayRestore returns the connections with settings to restore that a join may be for.
func mayRestore(saved []docker.Connection, j docker.Joining) []docker.Connection {
	return slices.DeleteFunc(slices.Clone(saved), func(c docker.Connection) bool {
		isOtherNetwork := c.NetworkID != j.NetworkID && c.Network != j.NetworkName && j.NetworkName != ""
		return isOtherNetwork || settingsToRestore(c, j.NetworkID).IsZero()
	})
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
