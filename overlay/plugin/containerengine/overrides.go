package containerengine

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/plugin/overrides"
)

// ContainerOf returns the container of an endpoint that Docker has created, and whether it is this
// engine's. The ID is empty if the engine does not respond.
func (f *Follower) ContainerOf(ctx context.Context, e overlay.Endpoint) (c overrides.Container, found bool) {
	if f.networks == nil {
		return c, false
	}
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()

	c, isNamed := PendingContainer(f.Socket, e)
	containers, _ := f.inventory.known()
	if c.ID = findContainer(containers, overrides.Container{Endpoint: c.Endpoint}); c.ID != "" {
		return c, true
	}

	containers, err := f.inventory.relist(ctx)
	if err != nil {
		return c, isNamed
	}
	c.ID = findContainer(containers, c)
	return c, c.ID != ""
}

// PendingContainer returns what is known of a Docker endpoint's container without asking the engine. It
// reports whether the endpoint has its container's name, which shows that it is the engine's.
func PendingContainer(engine string, e overlay.Endpoint) (_ overrides.Container, isNamed bool) {
	return overrides.Container{Engine: engine, Endpoint: e.Labels[docker.LabelEndpoint], Name: e.Name}, !isUnnamed(e)
}

// findContainer returns the ID of the container that an override means, or "".
func findContainer(containers []Container, want overrides.Container) string {
	hasEndpoint := func(a NetworkAttachment) bool { return a.EndpointID == want.Endpoint }
	var byName string // a container that has just stopped has no endpoints
	for _, c := range containers {
		if c.ID == want.ID || want.ID == "" && slices.ContainsFunc(c.Networks, hasEndpoint) {
			return c.ID
		}
		if want.ID == "" && workloadName(c) == want.Name {
			byName = c.ID
		}
	}
	return byName
}

// syncOverrides notes which overrides are for this engine's containers, and drops those of the
// containers that it has removed.
func (f *Follower) syncOverrides(ctx context.Context) error {
	if f.Overrides == nil {
		return nil
	}

	// Read them first, because the engine's list says nothing about a container that is newer than it.
	ids := map[overrides.Container]string{}
	for _, o := range f.Overrides.Saved() {
		if o.Container.Engine == f.Socket || o.Container.Engine == "" {
			ids[o.Container] = ""
		}
	}
	if len(ids) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	read := f.inventory.all
	if slices.ContainsFunc(f.Overrides.Saved(), f.isPending) {
		read = f.inventory.relist
	}
	containers, err := read(ctx)
	if err != nil {
		return err
	}
	for c := range ids {
		ids[c] = findContainer(containers, c)
		if ids[c] == "" && c.ID != "" && c.Engine == f.Socket && !f.inventory.isRemoved(ctx, c.ID) {
			delete(ids, c)
		}
	}
	return f.Overrides.Modify(func(l overrides.List) overrides.List { return l.Observe(f.Socket, ids) })
}

// isPending reports whether an override was saved while the engine could not give its container's ID.
func (f *Follower) isPending(o overrides.Override) bool {
	return o.Container.Engine == f.Socket && o.Container.ID == ""
}

func (f *Follower) hasOverride(container string) bool {
	return f.Overrides != nil && slices.ContainsFunc(f.Overrides.Saved(), func(o overrides.Override) bool { return o.Container.ID == container })
}

// OverrideOf returns what `heddle endpoint update` has changed for a container that is joining a network
// with request r. It looks for the container only if some container's changes would affect r.
func (f *Follower) OverrideOf(ctx context.Context, j docker.Joining, r overlay.AttachRequest) (change overrides.Change, err error) {
	if f.networks == nil || f.Overrides == nil {
		return change, nil
	}

	network := overrides.Network{ID: overlay.NetworkID(r.Network), Name: j.NetworkName}
	mayApply := func(o overrides.Override) bool {
		mayBeInNetwork := o.Network.Is(network) || j.NetworkName == ""
		return o.Container.Engine == f.Socket && mayBeInNetwork && o.Effect(r) != ""
	}
	saved, err := f.Overrides.Settled(ctx)
	if err != nil || !slices.ContainsFunc(saved, mayApply) {
		return change, err
	}

	mayBePending := slices.ContainsFunc(saved, func(o overrides.Override) bool { return mayApply(o) && f.isPending(o) })
	id, name, err := f.overriddenContainer(ctx, j, mayBePending)
	if isOtherEngine := overlay.KindOf(err) == overlay.NotFound || errors.Is(err, ErrAbsent); isOtherEngine {
		return change, nil
	}
	if err != nil {
		return change, overlay.Errorf(overlay.Unavailable,
			"cannot tell whether `heddle endpoint update` has changed this container's tags or limits: %v; start the container again", err)
	}

	if network.Name = name; id != "" {
		change, _ = f.Overrides.Saved().Find(id, network)
	}
	return change, nil
}

// overriddenContainer returns the ID of a joining container, if it has one yet, and the name of its network.
func (f *Follower) overriddenContainer(ctx context.Context, j docker.Joining, mayBePending bool) (id, network string, err error) {
	if mayBePending {
		if f.presence.isSilent() {
			return "", "", errSilent
		}
		ctx, cancel := context.WithTimeout(ctx, shortTimeout)
		defer cancel()
		err = f.syncOverrides(ctx)
	}
	if err != nil || j.EndpointID == "" {
		return "", "", err
	}

	if id = containerIn(j.Sandbox); id != "" && (j.NetworkName != "" || !f.hasOverride(id)) {
		return id, j.NetworkName, nil
	}
	c, n, err := f.identify(ctx, j)
	return c.ID, cmp.Or(j.NetworkName, n.Name), err
}
