package containerengine

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// This file handles the options that the driver cannot check, because Docker's requests do not say
// which container they are for.

// checkLabels reports container labels that look like endpoint options but have no effect.
func checkLabels(containers []Container, infos endpointInfos, local []overlay.Endpoint, report func(error)) {
	byID := map[string]Container{}
	for _, c := range containers {
		byID[c.ID] = c
	}

	for _, e := range local {
		c := byID[infos.of(e).container]
		for _, key := range controlLabels(c.Labels) {
			report(checkLabel(key, c, e))
		}
	}
}

// checkLabel returns an error if a label resembles an option that the endpoint does not have.
func checkLabel(key string, c Container, e overlay.Endpoint) error {
	option, resembles := plugin.OptionInLabel(key)
	if !resembles || key == LabelService || option.IsSet(e) {
		return nil
	}

	if key == overlay.OptionTags {
		return fmt.Errorf(
			"the label heddle.tags of container %s has no effect in network %s, because tags never come from labels; set the endpoint's driver option heddle.tags instead",
			c.Name, e.NetworkName)
	}
	return fmt.Errorf(
		"the label %s of container %s has no effect in network %s; set the endpoint's driver option heddle.%s instead",
		key, c.Name, e.NetworkName, option.Key)
}

// LendOptions gives a joining container the tags and limits of its manual endpoint in that network, if any, so
// that it is not without them until resolveDoubleConnections has run.
func (f *Follower) LendOptions(ctx context.Context, j docker.Joining, r *overlay.AttachRequest) {
	if f.networks == nil || j.EndpointID == "" {
		return
	}

	id := sync.OnceValue(func() string {
		id, _, _ := f.overriddenContainer(ctx, j, false) // an older Docker does not say at boot, and the others must start
		return id
	})
	local, _ := f.workloads.Endpoints(ctx) // the attach would fail too
	for _, manual := range local {
		tags := slices.DeleteFunc(slices.Concat(manual.Tags, manual.IgnoredTags), func(tag string) bool { return slices.Contains(r.Tags, tag) })
		limits := r.Bandwidth.Apply(manual.Bandwidth)
		hasMore := len(tags) > 0 || limits != r.Bandwidth.Apply(overlay.Bandwidth{})
		if hasMore && manual.Container.Engine == f.Socket && string(manual.NetworkID) == r.Network && manual.Container.ID == id() {
			r.Tags, r.Bandwidth = slices.Concat(r.Tags, tags), overlay.BandwidthUpdate{In: &limits.In, Out: &limits.Out}
			r.Labels[plugin.LabelLentOptions] = "true"
		}
	}
}

// resolveDoubleConnections handles containers that were attached manually, and that Docker has
// connected to the same network while they were stopped. Docker's endpoint replaces the manual one
// unless an option would be lost. In that case the connection is undone, and the error says so.
func (f *Follower) resolveDoubleConnections(ctx context.Context, infos endpointInfos, dockerEndpoints []overlay.Endpoint) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	local, err := f.workloads.Endpoints(ctx)
	for _, manual := range local {
		if manual.Container.ID == "" {
			continue
		}
		for _, e := range dockerEndpoints {
			if infos.of(e).container == manual.Container.ID && e.NetworkID == manual.NetworkID {
				err = errors.Join(err, f.resolveDoubleConnection(ctx, manual, e))
			}
		}
	}
	return err
}

// resolveDoubleConnection removes one of a container's two endpoints in a network.
func (f *Follower) resolveDoubleConnection(ctx context.Context, manual, fromDocker overlay.Endpoint) error {
	refusal := f.workloads.Supersede(ctx, manual.ID, fromDocker.ID)
	if refusal == nil {
		f.log.Info("detached a manually attached endpoint because Docker has connected the container to the same network",
			"workload", manual.Name, "network", manual.NetworkName)
	}
	if overlay.KindOf(refusal) != overlay.InUse {
		return refusal
	}

	if err := f.disconnect(ctx, manual.Container.ID, fromDocker.Labels[docker.LabelEndpoint]); err != nil {
		return fmt.Errorf("failed to undo `docker network connect`: %w; %w", err, refusal)
	}
	return fmt.Errorf("undid `docker network connect`: %w", refusal)
}

// disconnect disconnects a container from the network in which it has the Docker endpoint.
func (c *Client) disconnect(ctx context.Context, container, endpoint string) error {
	details, err := c.Container(ctx, container)
	for _, attachment := range details.Networks {
		if attachment.EndpointID == endpoint {
			return c.call(ctx, http.MethodPost, "/networks/"+url.PathEscape(attachment.NetworkID)+"/disconnect",
				map[string]any{"Container": container}, nil)
		}
	}
	return err
}
