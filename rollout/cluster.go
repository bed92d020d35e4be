package rollout

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
)

// This file has the checks that need more than one host.

const clusterTimeout = 5 * time.Second

// clusterEndpoints returns the node's cached view, along with the error, if no manager responds.
func (h *host) clusterEndpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	managerCtx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	endpoints, err := h.heddle.Endpoints(managerCtx, false)
	if err != nil {
		view, _ := h.heddle.Copy(ctx)
		return view.Endpoints, err
	}
	return endpoints, nil
}

// sighting is a container of the project anywhere in the cluster.
type sighting struct {
	Replica
	host      *host // nil if only its endpoint is known
	isRunning bool
}

// lookAround finds the project's endpoints, which reveal its containers on the hosts without a connection.
func (r *rollout) lookAround(ctx context.Context) {
	i := slices.IndexFunc(r.hosts, func(h *host) bool { return h.status.Member })
	if i < 0 {
		return
	}
	endpoints, err := r.hosts[i].clusterEndpoints(ctx)
	if r.isViewPartial = err != nil; r.isViewPartial {
		r.warn("no manager is reachable, so the checks may miss containers on other hosts")
	}
	for _, e := range endpoints {
		switch {
		case e.State == overlay.EndpointLost:
		case e.Labels[composelabel.Project] != r.project.Name:
			r.strangers = append(r.strangers, e)
		case e.Labels[composelabel.OneOff] == "False":
			r.endpoints = append(r.endpoints, e)
		}
	}
}

func (r *rollout) sightings() (all []sighting) {
	isConnected := map[overlay.NodeID]bool{}
	for _, h := range r.hosts {
		isConnected[h.status.Node] = true
		for _, c := range h.found {
			row := Replica{
				Host: h.name(), Service: c.Labels[composelabel.Service], Container: c.name(),
				Image: c.Image, ImageID: c.ImageID, ConfigHash: c.Labels[composelabel.ConfigHash], State: string(c.State),
			}
			all = append(all, sighting{row, h, c.isRunning()})
		}
	}

	isListed := map[Replica]bool{} // a container has an endpoint in each network
	for _, e := range r.endpoints {
		row := Replica{
			Host: e.NodeName, Service: e.Labels[composelabel.Service], Container: e.Name,
			ImageID: e.Labels[composelabel.Image], ConfigHash: e.Labels[composelabel.ConfigHash], State: "unknown",
		}
		if !isConnected[e.Node] && !isListed[row] {
			isListed[row], all = true, append(all, sighting{Replica: row, isRunning: true})
		}
	}
	return all
}

// isCovered reports whether the rollout looks after a container.
func (c sighting) isCovered() bool { return c.host != nil && c.host.service(c.Service) != nil }

// checkCluster warns about what the rollout leaves inconsistent, and refuses to separate a service from its data.
func (r *rollout) checkCluster(ctx context.Context) error {
	r.lookAround(ctx)
	var problems []error
	for _, s := range r.project.Selected {
		instances := r.instances[s.Name]
		if len(instances) == 0 {
			r.warn("%s is left alone, because it runs only on %s", s.Name, hostNames(r.placements[s.Name].all))
			continue
		}
		r.warnAboutImages(instances)
		problems = append(problems, r.checkHostLists(ctx, instances), r.checkData(ctx, instances))
	}
	r.warnAboutLeftovers(ctx)
	return errors.Join(problems...)
}

func (r *rollout) warnAboutImages(instances []*service) {
	var first dockerImage
	var versions []string
	wereAllBuilt := true // from the same source, although builds differ in their times
	for _, s := range instances {
		wereAllBuilt = wereAllBuilt && s.host.fetched[s.Image] == "build"
		if s.image.ID == "" || first.ID != "" && first.equals(s.image) {
			continue
		}
		if first.ID == "" {
			first = s.image
		}
		versions = append(versions, shortID(s.image.ID)+" on "+s.host.name())
	}
	if s := instances[0]; len(versions) > 1 && !wereAllBuilt {
		r.warn("%s: the hosts have different images under the tag %s: %s; if they are different versions, add --pull always or --build",
			s.Name, s.Image, overlay.Several(versions))
	}
}

func (r *rollout) warnAboutLeftovers(ctx context.Context) {
	running := map[string][]string{}
	for _, c := range r.sightings() {
		switch {
		case c.isCovered():
		case c.ConfigHash == placeholderHash:
			r.warn("a rollout of %s on %s was interrupted; run `heddle rollout %[1]s` to finish it", c.Service, c.Host)
		case c.isRunning:
			running[c.Service] = append(running[c.Service], fmt.Sprintf("%s on %s (image %s)", c.Container, c.Host, shortID(c.ImageID)))
		}
	}

	for _, name := range slices.Sorted(maps.Keys(running)) {
		containers, instances := overlay.Several(running[name]), r.instances[name]
		if len(instances) > 0 && r.project.HasLayeredHosts() {
			r.warn("%s still serves on hosts that this rollout omits: %s; if they are another environment, give each its own name and networks", name, containers)
		} else if len(instances) > 0 && instances[0].wanted().OwnsData() {
			r.warn("%s still serves on hosts that this rollout omits: %s; each has its own data", name, containers)
		} else if len(instances) > 0 {
			r.warn("%s still serves on hosts that this rollout omits: %s; include them, or run `docker compose rm --stop %[1]s` there", name, containers)
		} else if !r.project.Defines(ctx, name) {
			r.warn("%s is not in the Compose file, but its orphan containers still run: %s; if it was renamed or deleted, stop and remove them", name, containers)
		}
	}
}
