//go:build linux

package daemon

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
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/plugin/overrides"
)

// updateWorkload runs update, which makes a change to a workload and returns the endpoints that have it.
// If they are a container's, it saves the change for the container's later endpoints.
func (d *Daemon) updateWorkload(
	ctx context.Context, name string, change overrides.Change, update func() ([]overlay.Endpoint, error),
) (warnings []string, err error) {
	end, err := d.overrides.BeginUpdate(ctx, name)
	if err != nil {
		return nil, err
	}
	defer end()

	before, _ := d.endpoints(ctx) // update reports any error
	updated, err := update()

	for _, e := range updated {
		container, found := d.lastingContainer(context.WithoutCancel(ctx), e)
		if found {
			o := overrides.Override{Container: container, Network: networkOf(e), Change: change}
			err = cmp.Or(err, d.saveOverride(o, e.ID, before))
		} else if e.Labels[docker.LabelEndpoint] != "" {
			warnings = append(warnings, overrides.UnsavedWarning(e.Name))
		}
	}
	return warnings, err
}

// saveOverride saves the update of an endpoint. before has the node's endpoints before the update.
func (d *Daemon) saveOverride(o overrides.Override, id overlay.EndpointID, before []overlay.Endpoint) error {
	var tags []string
	running := map[string]bool{}
	for _, e := range before {
		running[e.Labels[plugin.LabelContainer]] = true
		if e.ID == id {
			tags = slices.Concat(e.Tags, e.IgnoredTags)
		}
	}

	var dropped overrides.List
	err := d.overrides.Modify(func(l overrides.List) overrides.List {
		l, dropped = l.With(o, tags).Trim(running)
		return l
	})
	if err != nil {
		return overlay.Errorf(overlay.KindOf(err),
			"the change applies, but is lost if container %s restarts before you repeat the command: %w", o.Container.Name, err)
	}

	for _, old := range dropped {
		d.core.log.Warn("too many stopped or removed containers have endpoint updates; forgetting the oldest",
			"container", old.Container.Name, "id", old.Container.ID, "network", old.Network.Name)
	}
	for _, engine := range d.engines { // one has to list the container before its removal can be noticed
		engine.Attached("")
	}
	return nil
}

// lastingContainer returns an endpoint's container, if its later endpoints can be recognized.
func (d *Daemon) lastingContainer(ctx context.Context, e overlay.Endpoint) (_ overrides.Container, found bool) {
	if e.Container.ID != "" {
		return overrides.Container{ID: e.Container.ID, Engine: e.Container.Engine, Name: e.Name}, true
	}
	if e.Labels[docker.LabelEndpoint] == "" {
		return pluginContainer(e)
	}

	for _, engine := range d.engines {
		if c, found := engine.ContainerOf(ctx, e); found {
			return c, true
		}
	}
	return overrides.Container{}, false
}

var generatedID = regexp.MustCompile(`[0-9a-f]{64}$`)

// pluginContainer is lastingContainer for the CNI and netavark plugins.
func pluginContainer(e overlay.Endpoint) (_ overrides.Container, found bool) {
	// ctr attaches only a container's first process, and its IDs are names that a new container may reuse.
	id := e.Labels[plugin.LabelContainer]
	endsWithProcess := strings.HasPrefix(e.Namespace, "/proc/") && !generatedID.MatchString(id)
	return overrides.Container{ID: id, Name: e.Name}, id != "" && !endsWithProcess
}

func networkOf(e overlay.Endpoint) overrides.Network {
	return overrides.Network{ID: e.NetworkID, Name: e.NetworkName}
}

// attachWithOverrides passes a request to the agent. It applies the overrides of a container, or saves
// one if the request changes a workload's limits. Docker's driver has already applied its containers'.
func (d *Daemon) attachWithOverrides(ctx context.Context, r overlay.AttachRequest) (reply overlay.AttachReply, err error) {
	if container := cmp.Or(r.Container.ID, r.Labels[plugin.LabelContainer]); container != "" {
		return d.attachContainer(ctx, r, container)
	}
	if r.Sandbox != "" || r.Bandwidth == (overlay.BandwidthUpdate{}) {
		return d.attachInAgent(ctx, r)
	}

	change := overrides.Change{Bandwidth: r.Bandwidth}
	warnings, err := d.updateWorkload(ctx, r.Name, change, func() (_ []overlay.Endpoint, err error) {
		reply, err = d.attachInAgent(ctx, r)
		return []overlay.Endpoint{reply.Endpoint}, err
	})
	reply.Warnings = append(reply.Warnings, warnings...)
	return reply, err
}

func (d *Daemon) attachInAgent(ctx context.Context, r overlay.AttachRequest) (reply overlay.AttachReply, err error) {
	err = d.membership.acrossMove(ctx, func(a *agent.Agent) (err error) {
		reply, err = a.Attach(ctx, r)
		return err
	})
	return reply, err
}

// attachContainer attaches the container with an ID. Its override wins over a runtime's options, which
// are older, and yields to the flags of `heddle attach`, which are newer.
func (d *Daemon) attachContainer(ctx context.Context, r overlay.AttachRequest, id string) (reply overlay.AttachReply, err error) {
	saved, err := d.overrides.Settled(ctx)
	if err != nil {
		return reply, err
	}
	network := d.requestedNetwork(r.Network)
	change, found := saved.Find(id, network)
	if !found {
		return d.attachInAgent(ctx, r)
	}

	isManual := r.Container.ID != ""
	if isManual {
		change = change.Except(r)
	}
	changed := r
	if len(r.Tags) == 0 { // a repeated request may omit the tags, but not name only some
		changed.Tags = d.currentTags(ctx, id, network)
	}
	d.applyOverride(change, &changed)
	if reply, err = d.attachInAgent(ctx, changed); err != nil || !isManual {
		return reply, err
	}

	if effect := change.Effect(r); effect != "" {
		reply.Warnings = append(reply.Warnings, fmt.Sprintf(
			"%s keeps %s in network %s from an earlier update; to change that, use `heddle endpoint update`",
			r.Name, effect, reply.Endpoint.NetworkName))
	}
	return reply, d.overrides.Modify(func(l overrides.List) overrides.List { return l.Except(r, network) })
}

// currentTags returns the tags of a container's live endpoint in a network, if it has one.
func (d *Daemon) currentTags(ctx context.Context, id string, network overrides.Network) []string {
	endpoints, _ := d.endpoints(ctx) // the attach reports any error
	for _, e := range endpoints {
		if containerOf(e) == id && network.Is(networkOf(e)) && e.State != overlay.EndpointLost {
			return slices.Concat(e.Tags, e.IgnoredTags)
		}
	}
	return nil
}

// requestedNetwork returns the network that a request means by a name, an ID or an ID prefix.
func (d *Daemon) requestedNetwork(ref string) overrides.Network {
	network := overrides.Network{ID: overlay.NetworkID(ref), Name: ref}
	for id, n := range (dockerNode{d}).Networks() {
		if n.Name == ref {
			return overrides.Network{ID: id, Name: n.Name}
		}
		if strings.HasPrefix(string(id), ref) {
			network = overrides.Network{ID: id, Name: n.Name}
		}
	}
	return network
}

func (d *Daemon) applyOverride(change overrides.Change, r *overlay.AttachRequest) {
	if effect := change.Effect(*r); effect != "" {
		d.core.log.Info("applying a container's earlier endpoint updates", "workload", r.Name, "network", r.Network, "updates", effect)
	}
	change.Apply(r)
}

// ApplyOverride gives a joining container the tags and limits from `heddle endpoint update`, and those of
// its manual endpoint.
func (n dockerNode) ApplyOverride(ctx context.Context, j docker.Joining, r *overlay.AttachRequest) error {
	j.Sandbox = sandboxPath(ctx, j.Sandbox)
	for _, engine := range n.d.engines {
		change, err := engine.OverrideOf(ctx, j, *r)
		if err != nil {
			return err
		}
		n.d.applyOverride(change, r)
		engine.LendOptions(ctx, j, r)
	}
	return nil
}

// adoptChangedTags saves the changes of tags that an older version kept only in the endpoints.
func (d *Daemon) adoptChangedTags() error {
	rows, err := d.core.store.LoadRetagged()
	for _, row := range rows {
		e := overlay.Endpoint{Name: row.Workload, Labels: row.Labels, Namespace: row.Namespace.Path}
		container, found := pluginContainer(e)
		if e.Labels[docker.LabelEndpoint] != "" {
			container, found = containerengine.PendingContainer(d.core.cfg.DockerSocket, e)
		}
		if !found {
			continue
		}

		o := overrides.Override{
			Container: container,
			Network:   d.requestedNetwork(string(row.Network)),
			Change:    overrides.Between(row.RuntimeTags, row.Tags),
		}
		err = cmp.Or(err, d.overrides.Modify(func(l overrides.List) overrides.List { return l.With(o, row.RuntimeTags) }))
	}
	return err
}
