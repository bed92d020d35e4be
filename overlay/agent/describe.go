package agent

import (
	"context"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// Describe sets the name, aliases, labels and service of an attached workload, and republishes the
// endpoints that change. No other workload on this node may have the name.
func (a *Agent) Describe(ctx context.Context, d overlay.Description) error {
	if err := d.Validate(); err != nil {
		return err
	}

	return a.retryWhileBusy(ctx, "a pending operation on "+d.Name, func(st *state) (chan struct{}, error) {
		if busy, err := st.claimName(d); busy != nil || err != nil {
			return busy, err
		}

		awaited := st.nameAwaited(d.Container, d.Name)
		for id, desc := range d.Endpoints {
			e := st.endpoints[id]
			if e != nil && e.state == overlay.EndpointReady && e.drain == nil {
				if awaited != nil && !e.Lifecycle.Drained {
					e.Lifecycle.Drained, e.Lifecycle.Leased = true, awaited.leased
					st.renewDrainLease(e)
				}
				st.rename(e, d.Name, desc)
			}
		}
		return nil, nil
	})
}

// RenameContainer passes a container's name on to those of its manual endpoints that are named after it.
func (a *Agent) RenameContainer(ctx context.Context, container overlay.ContainerRef, name string) error {
	return a.retryWhileBusy(ctx, "a pending operation on "+name, func(st *state) (chan struct{}, error) {
		for _, e := range st.endpoints {
			if e.Container != container || !e.needsContainerName(name) {
				continue
			}
			if e.changing != nil {
				return e.changing, nil
			}
			d := overlay.Description{Name: name, Container: container.ID, Endpoints: st.endpointsBeside(e)}
			if busy, err := st.claimName(d); busy != nil || err != nil {
				return busy, err
			}

			e.Workload, e.NamedAfterContainer = name, true
			st.republishEndpoint(e)
		}
		return nil, nil
	})
}

// needsContainerName reports whether a manual endpoint must follow a rename of its container, or note that
// it will. Older builds did not store who chose the name, so it must first be seen to be the container's.
func (e *endpoint) needsContainerName(name string) bool {
	if e.state != overlay.EndpointReady || e.drain != nil || e.wasGiven(givenName) {
		return false
	}
	if e.NamedAfterContainer {
		return e.Workload != name
	}
	return e.Workload == name
}

// endpointsBeside returns the set of endpoints in the namespace of e.
func (st *state) endpointsBeside(e *endpoint) map[overlay.EndpointID]overlay.Described {
	all := map[overlay.EndpointID]overlay.Described{}
	for id, other := range st.endpoints {
		if other.Namespace == e.Namespace {
			all[id] = overlay.Described{}
		}
	}
	return all
}

// claimName checks that the name in d is free. Lost and draining endpoints do not block it. If an
// affected endpoint is busy, claimName returns the channel to wait on.
func (st *state) claimName(d overlay.Description) (busy chan struct{}, err error) {
	for id, e := range st.endpoints {
		_, described := d.Endpoints[id]
		affected := described || e.Workload == d.Name
		if !affected || e.drain != nil {
			continue
		}
		if e.changing != nil {
			return e.changing, nil
		}

		sameContainer := d.Container != "" && e.Container.ID == d.Container
		if described || sameContainer {
			continue
		}

		// Another workload has the name.
		if !e.isLost() || e.Container.ID != "" {
			return nil, overlay.Errorf(overlay.Exists,
				"workload %s already exists on this node (in network %s); detach it or use another name",
				d.Name, st.network(e.Network).def.Name)
		}
		st.dropLost(e)
	}
	return nil, nil
}

// rename updates an endpoint's name, aliases, labels and service.
func (st *state) rename(e *endpoint, name string, desc overlay.Described) {
	isOneOff := desc.Labels[plugin.LabelOneOff] != ""
	if e.wasGiven(flagService) && !isOneOff { // a driver option wins over the container's label
		desc.Service = e.Service
	}
	unchanged := e.Workload == name && e.Service == desc.Service &&
		slices.Equal(e.allAliases(), desc.Aliases) && maps.Equal(e.Labels, desc.Labels)
	if unchanged {
		return
	}

	e.Workload = name
	st.logDelayedAttach(e)
	e.setAliases(desc.Aliases)
	e.Labels = desc.Labels
	e.Service = desc.Service
	st.initHealth(e)
	st.republishEndpoint(e)
}
