//go:build linux

package engines

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

const findContainerTimeout = 10 * time.Second

// FindWorkload returns the endpoints of a running local workload, which may also be given by its container's
// name or ID.
func (e *Engines) FindWorkload(ctx context.Context, ref overlay.WorkloadRef) ([]overlay.Endpoint, error) {
	all, err := e.node.Endpoints(ctx)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(endpoint overlay.Endpoint) bool { return endpoint.State == overlay.EndpointLost })

	w, err := naming.Find(all, ref.Name)
	if overlay.KindOf(err) == overlay.NotFound {
		w.Endpoints, err = e.containerEndpoints(ctx, all, ref.Name)
	}
	if err != nil {
		return nil, err
	}
	if len(w.Endpoints) == 0 {
		return nil, overlay.Errorf(overlay.NotFound,
			"workload %.80q is not running on this node; run the command on its node, which `heddle endpoint ls` shows", ref.Name)
	}
	w.Endpoints = withUnnamed(w.Endpoints, all)
	if ref.Network == "" {
		return w.Endpoints, nil
	}

	network := e.requestedNetwork(ref.Network)
	i := slices.IndexFunc(w.Endpoints, func(endpoint overlay.Endpoint) bool { return network.Is(networkOf(endpoint)) })
	if i < 0 {
		return nil, overlay.Errorf(overlay.NotFound,
			"workload %.80q is not running in network %.80q on this node; `heddle endpoint ls` shows its networks", ref.Name, ref.Network)
	}
	return w.Endpoints[i : i+1], nil
}

// withUnnamed adds the endpoints that Docker has just connected to a container, which lack its name.
func withUnnamed(found, all []overlay.Endpoint) []overlay.Endpoint {
	for _, e := range all {
		isUnnamed := e.Name == docker.ProvisionalName(e.Labels[docker.LabelEndpoint])
		isFound := slices.ContainsFunc(found, func(other overlay.Endpoint) bool { return other.ID == e.ID })
		if isUnnamed && e.Namespace == found[0].Namespace && !isFound {
			found = slices.Insert(found, 0, e) // progress has the name of the last one
		}
	}
	return found
}

var containerIDPrefix = regexp.MustCompile(`^[0-9a-f]{12,64}$`)

// containerEndpoints returns the endpoints of the container with an ID, or with a name that its workload
// does not have yet. Only Docker knows which container has an endpoint of its driver.
func (e *Engines) containerEndpoints(ctx context.Context, all []overlay.Endpoint, ref string) ([]overlay.Endpoint, error) {
	var inDocker containerengine.Container
	var err error
	if e.docker != nil && slices.ContainsFunc(all, isDockers) {
		ctx, cancel := context.WithTimeout(ctx, findContainerTimeout)
		defer cancel()
		inDocker, err = e.docker.Container(ctx, ref)
	}

	found := endpointsOf(ref, inDocker, all)
	hasFailed := err != nil && overlay.KindOf(err) != overlay.NotFound
	if len(found) == 0 && hasFailed && containerIDPrefix.MatchString(ref) {
		return nil, overlay.Errorf(overlay.Unavailable, "failed to look up container %.12s: %w; use the workload's name", ref, err)
	}
	return found, nil
}

// endpointsOf returns the endpoints of the container that ref means. inDocker is Docker's answer for ref,
// which also accepts prefixes that are too short to be sure.
func endpointsOf(ref string, inDocker containerengine.Container, all []overlay.Endpoint) (found []overlay.Endpoint) {
	isID := containerIDPrefix.MatchString(ref)
	hasID := func(id string) bool { return id != "" && (id == ref || isID && strings.HasPrefix(id, ref)) }
	var attachments []containerengine.NetworkAttachment
	if hasID(inDocker.ID) || inDocker.Name == ref {
		attachments = inDocker.Networks
	}

	for _, e := range all {
		isEndpoint := func(a containerengine.NetworkAttachment) bool { return a.EndpointID == e.Labels[docker.LabelEndpoint] }
		if hasID(containerOf(e)) || isDockers(e) && slices.ContainsFunc(attachments, isEndpoint) {
			found = append(found, e)
		}
	}
	return found
}

// isDockers reports whether Docker has created an endpoint through the driver.
func isDockers(e overlay.Endpoint) bool { return e.Labels[docker.LabelEndpoint] != "" }

// containerOf returns the name or ID by which an engine knows an endpoint's workload, or "" if it is
// not a container.
func containerOf(e overlay.Endpoint) string {
	if isDockers(e) {
		return e.Name
	}
	return cmp.Or(e.Container.ID, e.Labels[plugin.LabelContainer])
}
