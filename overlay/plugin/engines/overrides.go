//go:build linux

package engines

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
	"github.com/heddle-net/heddle/overlay/plugin/overrides"
)

// UpdateWorkload runs update, which makes a change to a workload and returns the endpoints that have it.
// If they are a container's, it saves the change for the container's later endpoints.
func (e *Engines) UpdateWorkload(
	ctx context.Context, name string, change overrides.Change, update func() ([]overlay.Endpoint, error),
) (warnings []string, err error) {
	end, err := e.overrides.BeginUpdate(ctx, name)
	if err != nil {
		return nil, err
	}
	defer end()

	before, _ := e.node.Endpoints(ctx) // update reports any error
	updated, err := update()

	for _, endpoint := range updated {
		container, found := e.lastingContainer(context.WithoutCancel(ctx), endpoint)
		if found {
			o := overrides.Override{Container: container, Network: networkOf(endpoint), Change: change}
			err = cmp.Or(err, e.saveOverride(o, endpoint.ID, before))
		} else if isDockers(endpoint) {
			warnings = append(warnings, overrides.UnsavedWarning(endpoint.Name))
		}
	}
	return warnings, err
}

// saveOverride saves the update of an endpoint. before has the node's endpoints before the update.
func (e *Engines) saveOverride(o overrides.Override, id overlay.EndpointID, before []overlay.Endpoint) error {
	var tags []string
	running := map[string]bool{}
	for _, endpoint := range before {
		running[endpoint.Labels[plugin.LabelContainer]] = true
		if endpoint.ID == id {
			tags = slices.Concat(endpoint.Tags, endpoint.IgnoredTags)
		}
	}

	var dropped overrides.List
	err := e.overrides.Modify(func(l overrides.List) overrides.List {
		l, dropped = l.With(o, tags).Trim(running)
		return l
	})
	if err != nil {
		return overlay.Errorf(overlay.KindOf(err),
			"the change applies, but is lost if container %s restarts before you repeat the command: %w", o.Container.Name, err)
	}

	for _, old := range dropped {
		e.log.Warn("too many stopped or removed containers have endpoint updates; forgetting the oldest",
			"container", old.Container.Name, "id", old.Container.ID, "network", old.Network.Name)
	}
	for _, f := range e.followers { // one has to list the container before its removal can be noticed
		f.Attached("")
	}
	return nil
}

// lastingContainer returns an endpoint's container, if its later endpoints can be recognized.
func (e *Engines) lastingContainer(ctx context.Context, endpoint overlay.Endpoint) (_ overrides.Container, found bool) {
	if endpoint.Container.ID != "" {
		return overrides.Container{ID: endpoint.Container.ID, Engine: endpoint.Container.Engine, Name: endpoint.Name}, true
	}
	if !isDockers(endpoint) {
		return pluginContainer(endpoint)
	}
	if e.docker == nil {
		return overrides.Container{}, false
	}
	return e.docker.ContainerOf(ctx, endpoint)
}

var generatedID = regexp.MustCompile(`[0-9a-f]{64}$`)

// pluginContainer is lastingContainer for the CNI and netavark plugins.
func pluginContainer(endpoint overlay.Endpoint) (_ overrides.Container, found bool) {
	// ctr attaches only a container's first process, and its IDs are names that a new container may reuse.
	id := endpoint.Labels[plugin.LabelContainer]
	endsWithProcess := strings.HasPrefix(endpoint.Namespace, "/proc/") && !generatedID.MatchString(id)
	return overrides.Container{ID: id, Name: endpoint.Name}, id != "" && !endsWithProcess
}

func networkOf(endpoint overlay.Endpoint) overrides.Network {
	return overrides.Network{ID: endpoint.NetworkID, Name: endpoint.NetworkName}
}

// attachWithOverrides passes a request to the agent. It applies the overrides of a container, or saves
// one if the request changes a workload's limits. Docker's driver has already applied its containers'.
func (e *Engines) attachWithOverrides(ctx context.Context, r overlay.AttachRequest) (reply overlay.AttachReply, err error) {
	if container := cmp.Or(r.Container.ID, r.Labels[plugin.LabelContainer]); container != "" {
		return e.attachContainer(ctx, r, container)
	}
	if r.Sandbox != "" || r.Bandwidth == (overlay.BandwidthUpdate{}) {
		return e.node.AttachInAgent(ctx, r)
	}

	change := overrides.Change{Bandwidth: r.Bandwidth}
	warnings, err := e.UpdateWorkload(ctx, r.Name, change, func() (_ []overlay.Endpoint, err error) {
		reply, err = e.node.AttachInAgent(ctx, r)
		return []overlay.Endpoint{reply.Endpoint}, err
	})
	reply.Warnings = append(reply.Warnings, warnings...)
	return reply, err
}

// attachContainer attaches the container with an ID. Its override wins over a runtime's options, which
// are older, and yields to the flags of `heddle attach`, which are newer.
func (e *Engines) attachContainer(ctx context.Context, r overlay.AttachRequest, id string) (reply overlay.AttachReply, err error) {
	saved, err := e.overrides.Settled(ctx)
	if err != nil {
		return reply, err
	}
	network := e.requestedNetwork(r.Network)
	change, found := saved.Find(id, network)
	if !found {
		return e.node.AttachInAgent(ctx, r)
	}

	isManual := r.Container.ID != ""
	if isManual {
		change = change.Except(r)
	}
	changed := r
	if len(r.Tags) == 0 { // a repeated request may omit the tags, but not name only some
		changed.Tags = e.currentTags(ctx, id, network)
	}
	e.applyOverride(change, &changed)
	if reply, err = e.node.AttachInAgent(ctx, changed); err != nil || !isManual {
		return reply, err
	}

	if effect := change.Effect(r); effect != "" {
		reply.Warnings = append(reply.Warnings, fmt.Sprintf(
			"%s keeps %s in network %s from an earlier update; to change that, use `heddle endpoint update`",
			r.Name, effect, reply.Endpoint.NetworkName))
	}
	return reply, e.overrides.Modify(func(l overrides.List) overrides.List { return l.Except(r, network) })
}

// currentTags returns the tags of a container's live endpoint in a network, if it has one.
func (e *Engines) currentTags(ctx context.Context, id string, network overrides.Network) []string {
	endpoints, _ := e.node.Endpoints(ctx) // the attach reports any error
	for _, endpoint := range endpoints {
		if containerOf(endpoint) == id && network.Is(networkOf(endpoint)) && endpoint.State != overlay.EndpointLost {
			return slices.Concat(endpoint.Tags, endpoint.IgnoredTags)
		}
	}
	return nil
}

// requestedNetwork returns the network that a request means by a name, an ID or an ID prefix.
func (e *Engines) requestedNetwork(ref string) overrides.Network {
	network := overrides.Network{ID: overlay.NetworkID(ref), Name: ref}
	for id, n := range e.node.Networks() {
		if n.Name == ref {
			return overrides.Network{ID: id, Name: n.Name}
		}
		if strings.HasPrefix(string(id), ref) {
			network = overrides.Network{ID: id, Name: n.Name}
		}
	}
	return network
}

func (e *Engines) applyOverride(change overrides.Change, r *overlay.AttachRequest) {
	if effect := change.Effect(*r); effect != "" {
		e.log.Info("applying a container's earlier endpoint updates", "workload", r.Name, "network", r.Network, "updates", effect)
	}
	change.Apply(r)
}

// AdoptChangedTags saves the changes of tags that an older version kept only in these stored endpoints.
func (e *Engines) AdoptChangedTags(rows []agent.Row) (err error) {
	for _, row := range rows {
		endpoint := overlay.Endpoint{Name: row.Workload, Labels: row.Labels, Namespace: row.Namespace.Path}
		container, found := pluginContainer(endpoint)
		if isDockers(endpoint) {
			container, found = containerengine.PendingContainer(e.cfg.DockerSocket, endpoint)
		}
		if !found {
			continue
		}

		o := overrides.Override{
			Container: container,
			Network:   e.requestedNetwork(string(row.Network)),
			Change:    overrides.Between(row.RuntimeTags, row.Tags),
		}
		err = cmp.Or(err, e.overrides.Modify(func(l overrides.List) overrides.List { return l.With(o, row.RuntimeTags) }))
	}
	return err
}
