package containerengine

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// endpointInfos is keyed by Docker endpoint ID.
type endpointInfos map[string]endpointInfo

// of returns what is known about a Docker endpoint's container, or the zero value.
func (infos endpointInfos) of(e overlay.Endpoint) endpointInfo {
	return infos[e.Labels[docker.LabelEndpoint]]
}

// infosOf returns the endpoints of the inspected containers.
func infosOf(containers []Container) endpointInfos {
	infos := endpointInfos{}
	for _, c := range containers {
		for _, a := range c.Networks {
			if a.EndpointID == "" || !c.isInspected {
				continue
			}
			infos[a.EndpointID] = endpointInfo{
				container: c.ID,
				links:     linksOf(c),
				aliases:   slices.Concat(a.Aliases, a.DNSNames),
				dns:       c.DNS,
				ignored:   plugin.IgnoredOptions(settingsOf(c, a).Options, plugin.DriverOption),
				inspected: true,

				asksForTraffic: c.asksForTraffic(),
			}
		}
	}
	return infos
}

// matchEndpoints finds the container of each Docker endpoint, and returns the containers that can be
// described. It asks the network about an endpoint that is lost, or whose container is still starting.
func (f *Follower) matchEndpoints(
	ctx context.Context, containers []Container, local []overlay.Endpoint,
) (endpointInfos, []Container, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	recorded, infos := infosOf(containers), endpointInfos{}
	var unsure []overlay.Endpoint
	for _, e := range local {
		if info := recorded.of(e); info.inspected && e.State != overlay.EndpointLost {
			infos[e.Labels[docker.LabelEndpoint]] = info
		} else {
			unsure = append(unsure, e)
		}
	}

	owners, err := f.findOwners(ctx, unsure)
	for _, e := range unsure {
		id, info := e.Labels[docker.LabelEndpoint], recorded.of(e)
		if info.container = owners[id]; info.container == "" {
			continue
		}
		if !info.inspected {
			info.aliases = e.Aliases // it keeps those from before a restart of the daemon
		}
		infos[id] = info
		if slices.ContainsFunc(containers, func(c Container) bool { return c.ID == info.container }) {
			continue
		}
		if c, found, _ := f.inventory.peek(ctx, "id", info.container); found { // otherwise its start causes another pass
			containers = append(containers, c)
		}
	}
	return infos, containers, err
}

// findOwners returns the containers in the networks of some endpoints, by Docker endpoint ID. The
// container is "" for an endpoint that it has not joined yet.
func (f *Follower) findOwners(ctx context.Context, endpoints []overlay.Endpoint) (map[string]string, error) {
	if len(endpoints) == 0 {
		return nil, nil
	}

	owners := map[string]string{}
	engine, err := f.Client.Networks(ctx)
	cluster := maps.Collect(f.networks.Networks())
	for _, n := range engine {
		id, known := heddleNetwork(n, cluster)
		isUnrelated := known && !slices.ContainsFunc(endpoints, func(e overlay.Endpoint) bool { return e.NetworkID == id })
		if isUnrelated || n.Driver != Driver && n.Driver != swarmDriver {
			continue
		}

		details, err := f.Network(ctx, n.ID)
		if err != nil && overlay.KindOf(err) != overlay.NotFound { // it may have just been removed
			return nil, err
		}
		for container, e := range details.Containers {
			if strings.HasPrefix(container, "ep-") {
				container = ""
			}
			owners[e.EndpointID] = container
		}
	}
	return owners, err
}

// containerOf returns the ID of the container behind an endpoint, or "" if this engine cannot have it.
func (f *Follower) containerOf(e overlay.Endpoint, infos endpointInfos) string {
	switch {
	case e.Container.Engine == f.Socket:
		return e.Container.ID
	case f.followsPodman.Load():
		return e.Labels[plugin.LabelContainer]
	}
	return infos.of(e).container
}

// endpointsOf returns the local endpoints of some containers.
func (f *Follower) endpointsOf(ctx context.Context, containers ...Container) []overlay.Endpoint {
	local, _ := f.workloads.Endpoints(ctx) // there are none outside a cluster
	infos := infosOf(containers)
	return slices.DeleteFunc(local, func(e overlay.Endpoint) bool {
		id := f.containerOf(e, infos)
		return id == "" || !slices.ContainsFunc(containers, func(c Container) bool { return c.ID == id })
	})
}
