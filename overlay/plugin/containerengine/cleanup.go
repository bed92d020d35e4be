package containerengine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// errWithdrawn is the problem of an engine from which CleanUp has removed all networks.
var errWithdrawn = errors.New(
	"heddle's networks were removed from Docker by `heddle docker uninstall`; to restore them, run `systemctl restart heddle`")

// CleanUp removes networks with heddle's driver from the engine. Without the daemon, Docker retries
// the driver for 45 s in every command that involves one. It does nothing if no engine is running.
func (f *Follower) CleanUp(ctx context.Context, r overlay.DockerCleanupRequest) (done overlay.DockerCleanup, err error) {
	if f.networks == nil {
		return done, nil
	}
	if r.All { // the networks would outlast heddle
		ctx = mayStartEngine(ctx)
	}
	f.networksMu.Lock()
	defer f.networksMu.Unlock()
	defer f.networkLoop.changed.Send()

	networks, containers, err := f.networksToCleanUp(ctx, r.All)
	if errors.Is(err, ErrAbsent) {
		return done, nil
	}
	if err != nil {
		return done, err
	}

	running := slices.DeleteFunc(slices.Clone(containers), func(c Container) bool {
		return !c.Running || !usesHeddle(c, networks)
	})
	if len(running) > 0 && !r.Force {
		return done, overlay.Errorf(overlay.InUse,
			"running containers use heddle networks (%s); remove them, or add --force to disconnect them",
			containerNames(running))
	}

	f.resetPass()
	f.withdrawn = f.withdrawn || r.All
	for _, n := range networks {
		users := slices.DeleteFunc(slices.Clone(containers), func(c Container) bool { return !usesHeddle(c, []Network{n}) })
		if failure := f.evict(ctx, n, users); failure != nil {
			err = errors.Join(err, fmt.Errorf(
				"failed to remove network %s from Docker: %w; remove it with `docker network rm` while the daemon runs", n.Name, failure))
			continue
		}

		done.Removed = append(done.Removed, n.Name)
		if len(users) > 0 {
			done.Warnings = append(done.Warnings, fmt.Sprintf(
				"network %s was removed from Docker, and from these containers: %s; if it returns, heddle reconnects those that were stopped; recreate the others or use `docker network connect`",
				n.Name, containerNames(users)))
		}
	}
	return done, err
}

// networksToCleanUp returns the engine's networks that no longer exist in heddle, or all that have
// heddle's driver, and the engine's containers.
func (f *Follower) networksToCleanUp(ctx context.Context, all bool) ([]Network, []Container, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	v, err := f.Version(ctx)
	if err != nil || v.Podman { // Podman runs heddle's plugin itself, and does not wait for the daemon
		return nil, nil, err
	}

	networks, containers, err := f.readEngine(ctx, f.inventory.relist)
	cluster := maps.Collect(f.networks.Networks())
	networks = slices.DeleteFunc(networks, func(n Network) bool {
		_, exists := heddleNetwork(n, cluster)
		return n.Driver != Driver || exists && !all
	})
	if !all {
		networks = f.confirmDeleted(ctx, networks)
	}
	slices.SortFunc(networks, func(a, b Network) int { return strings.Compare(a.Name, b.Name) })
	return networks, containers, err
}

// evict disconnects the running containers among a network's users, and removes it from the engine.
func (f *Follower) evict(ctx context.Context, n Network, users []Container) error {
	for _, c := range users {
		if !c.Running {
			continue
		}
		if err := f.forceDisconnect(ctx, n, c); err != nil {
			return err
		}
	}
	return f.removeMirror(ctx, n)
}

func (f *Follower) forceDisconnect(ctx context.Context, n Network, c Container) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	request := map[string]any{"Container": c.ID, "Force": true}
	err := f.call(ctx, http.MethodPost, "/networks/"+url.PathEscape(n.ID)+"/disconnect", request, nil)
	if overlay.KindOf(err) == overlay.NotFound { // it has just been removed
		return nil
	}
	return err
}

// containerNames lists the first few containers by name.
func containerNames(containers []Container) string {
	var names []string
	for _, c := range containers {
		names = append(names, c.Name)
	}
	slices.Sort(names)
	return overlay.Several(names)
}
