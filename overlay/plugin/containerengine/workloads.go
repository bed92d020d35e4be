package containerengine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// syncNames gives workloads created through Docker's driver protocol the names of their containers.
func (f *Follower) syncNames(ctx context.Context, report func(error)) {
	local, containers, err := f.endpointsAndContainers(ctx, func(e overlay.Endpoint) bool {
		return e.Labels[docker.LabelEndpoint] != ""
	})
	if err != nil || len(local) == 0 {
		report(err)
		return
	}
	if err := f.updateEndpointInfos(ctx, containers, local); err != nil {
		report(err)
		return
	}

	for _, e := range local {
		if e.State == overlay.EndpointLost && f.infoOf(e).container == "" {
			report(f.detach(ctx, e)) // the container exited while heddle was down
		}
	}
	if err := f.resolveDoubleConnections(ctx, local); err != nil {
		report(err)
		return
	}

	f.checkLabels(containers, local, report)
	f.checkDNSServers(containers, local, report)
	ignored, containers := f.ignoredLabels(ctx, containers, local, report)
	infos := withRestored(f.endpoints, containers, f.networks.Connections())
	containers = f.noteImageDiscovery(ctx, infos, containers, report)
	updates, problems := describe(containers, infos, local, ignored)
	for _, p := range problems {
		report(errors.New(p))
	}

	f.applyDescriptions(ctx, updates, local, report)
	report(f.reportNetworks(ctx, containers, local))
}

// applyDescriptions updates the workloads. A renamed container first gives up a name that another one
// needs, because two may have swapped theirs.
func (f *Follower) applyDescriptions(
	ctx context.Context, updates []overlay.Description, local []overlay.Endpoint, report func(error),
) {
	apply := func(d overlay.Description) {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		if err := f.workloads.Describe(ctx, d); err != nil {
			report(fmt.Errorf("failed to register the DNS name of container %s: %w", d.Name, err))
		}
	}

	wantedBy := map[string]string{}
	for _, d := range updates {
		wantedBy[d.Name] = d.Container
	}
	isInTheWay := map[string]bool{}
	for _, e := range local {
		container := f.infoOf(e).container
		if other := wantedBy[e.Name]; other != "" && other != container {
			isInTheWay[container] = true
		}
	}

	for _, d := range updates {
		if isInTheWay[d.Container] {
			d.Name = fmt.Sprintf("docker-%.12s", d.Container)
			apply(d)
		}
	}
	for _, d := range updates {
		apply(d)
	}
}

// infoOf returns what is known about a Docker endpoint's container, or the zero value.
func (f *Follower) infoOf(e overlay.Endpoint) endpointInfo {
	return f.endpoints[e.Labels[docker.LabelEndpoint]]
}

// updateEndpointInfos finds the container of each Docker endpoint. While a container is starting or
// being connected, the endpoint appears only when the network is inspected.
func (f *Follower) updateEndpointInfos(
	ctx context.Context, containers []Container, local []overlay.Endpoint,
) error {
	exists := map[string]bool{}
	toSearch := map[overlay.NetworkID]bool{}
	for _, e := range local {
		id := e.Labels[docker.LabelEndpoint]
		exists[id] = true
		if e.State == overlay.EndpointLost {
			delete(f.endpoints, id) // the engine may no longer have it
		}
		if f.endpoints[id].container == "" {
			toSearch[e.NetworkID] = true
		}
	}
	maps.DeleteFunc(f.endpoints, func(id string, _ endpointInfo) bool { return !exists[id] })

	if len(toSearch) > 0 {
		if err := f.findContainers(ctx, toSearch); err != nil {
			return err
		}
	}
	f.readAliases(ctx, containers)
	return nil
}

// readAliases completes the endpoints' information with aliases and DNS servers, which are
// available once the container runs.
func (f *Follower) readAliases(ctx context.Context, containers []Container) {
	for id, info := range f.endpoints {
		isOutdated := func(c Container) bool { return c.ID == info.container && c.Running && !info.isCurrent(c) }
		if !slices.ContainsFunc(containers, isOutdated) {
			continue
		}

		c, err := f.inspect(ctx, info.container)
		if err != nil {
			f.log.Debug("failed to get container aliases", "err", err)
			continue
		}
		for _, attachment := range c.Networks {
			if attachment.EndpointID == id {
				f.endpoints[id] = endpointInfo{
					container: info.container,
					name:      c.Name,
					links:     linksOf(c),
					aliases:   slices.Concat(attachment.Aliases, attachment.DNSNames),
					dns:       c.DNS,
					ignored:   plugin.IgnoredOptions(settingsOf(c, attachment).Options, plugin.DriverOption),
					inspected: true,

					asksForTraffic: c.asksForTraffic(),
				}
			}
		}
	}
}

// findContainers looks for containers in the engine networks that may map to the given heddle
// networks.
func (f *Follower) findContainers(ctx context.Context, networks map[overlay.NetworkID]bool) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	engine, err := f.Client.Networks(ctx)
	cluster := maps.Collect(f.networks.Networks())
	for _, n := range engine {
		if id, known := heddleNetwork(n, cluster); known && !networks[id] {
			continue
		}
		if n.Driver != Driver && n.Driver != swarmDriver {
			continue
		}

		details, err := f.Network(ctx, n.ID)
		if err != nil && overlay.KindOf(err) != overlay.NotFound { // it may have just been removed
			return err
		}
		for id, c := range details.Containers {
			// Until a container joins, Docker lists the endpoint under "ep-" and its own ID.
			hasJoined := !strings.HasPrefix(id, "ep-")
			if hasJoined && f.endpoints[c.EndpointID].container == "" {
				f.endpoints[c.EndpointID] = endpointInfo{container: id}
			}
		}
	}
	return err
}

// syncManual reattaches manually attached containers after a restart, and detaches removed ones.
func (f *Follower) syncManual(ctx context.Context, report func(error)) {
	local, containers, err := f.endpointsAndContainers(ctx, func(e overlay.Endpoint) bool {
		return e.Container.Engine == f.Socket
	})
	if err != nil {
		report(err)
		return
	}

	byContainer := map[string][]overlay.Endpoint{}
	for _, e := range local {
		byContainer[e.Container.ID] = append(byContainer[e.Container.ID], e)
	}

	for id, endpoints := range byContainer {
		i := slices.IndexFunc(containers, func(c Container) bool { return c.ID == id })
		if i < 0 {
			for _, e := range endpoints {
				report(f.detach(ctx, e))
			}
			continue
		}
		if !containers[i].Running {
			continue
		}
		if err := f.reattach(ctx, id); err != nil {
			report(fmt.Errorf("failed to reattach container %s: %w", containers[i].Name, err))
		}
		report(f.followRename(ctx, containers[i]))
	}
}

// followRename keeps the name of a manually attached container current. Podman's own networks do not
// follow a rename.
func (f *Follower) followRename(ctx context.Context, c Container) error {
	if f.followsPodman.Load() || overlay.ValidateName("workload", workloadName(c)) != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	if err := f.workloads.RenameContainer(ctx, overlay.ContainerRef{Engine: f.Socket, ID: c.ID}, workloadName(c)); err != nil {
		return fmt.Errorf("failed to register the DNS name of container %s: %w", c.Name, err)
	}
	return nil
}

// reattach moves a container's manual endpoints to its current process, if it is running.
func (f *Follower) reattach(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	c, err := f.inspect(ctx, id)
	if err != nil || !c.Running {
		return err
	}
	return f.workloads.Reattach(ctx, overlay.ContainerRef{Engine: f.Socket, ID: id}, c.PID)
}

// endpointsAndContainers returns the local endpoints that match and, if there are any, the engine's
// containers. It ignores a failure to list endpoints, which is expected outside a cluster.
func (f *Follower) endpointsAndContainers(
	ctx context.Context, match func(overlay.Endpoint) bool,
) (local []overlay.Endpoint, containers []Container, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	local, err = f.workloads.Endpoints(ctx)
	local = slices.DeleteFunc(local, func(e overlay.Endpoint) bool { return !match(e) })
	if err != nil || len(local) == 0 {
		return nil, nil, nil
	}
	containers, err = f.Containers(ctx)
	return local, containers, err
}

// detach removes a container's endpoint without a grace period, since no process is left to finish
// its connections.
func (f *Follower) detach(ctx context.Context, e overlay.Endpoint) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	_, err := f.workloads.Detach(ctx, overlay.DetachRequest{
		Name:    e.Name,
		Network: string(e.NetworkID),
		Grace:   new(time.Duration),
	})
	if overlay.KindOf(err) == overlay.NotFound {
		return nil
	}
	return err
}

// inspect calls Container with a short timeout, so that a starting container does not block the
// loop.
func (f *Follower) inspect(ctx context.Context, id string) (Container, error) {
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()
	return f.Container(ctx, id)
}
