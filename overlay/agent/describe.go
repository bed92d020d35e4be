package agent

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Describe sets the name, aliases, labels and service of an attached workload, and republishes the
// endpoints that change. No other workload on this node may have the name.
func (a *Agent) Describe(ctx context.Context, d overlay.Description) error {
	if err := d.Validate(); err != nil {
		return err
	}
	for {
		var busy chan struct{}
		var err error
		if e := a.do(ctx, func(st *state) {
			if busy, err = st.claimName(d); busy != nil || err != nil {
				return
			}
			for id, desc := range d.Endpoints {
				if e := st.endpoints[id]; e != nil && e.state == overlay.EndpointReady &&
					e.drain == nil {
					st.rename(e, d.Name, desc)
				}
			}
		}); e != nil || err != nil || busy == nil {
			return firstError(e, err)
		}
		if err := await(ctx, busy, "a pending operation on "+d.Name); err != nil {
			return err
		}
	}
}

// claimName checks that the name in d is free. Lost and draining endpoints do not block it. If an
// affected endpoint is busy, claimName returns the channel to wait on.
func (st *state) claimName(d overlay.Description) (busy chan struct{}, err error) {
	for id, e := range st.endpoints {
		_, described := d.Endpoints[id]
		switch {
		case !described && e.Workload != d.Name, e.drain != nil:
		case e.changing != nil:
			return e.changing, nil
		case described, d.Container != "" && e.Container.ID == d.Container:
		case e.state == overlay.EndpointLost && e.Container.ID == "":
			st.dropLost(e)
		default:
			return nil, overlay.Errorf(overlay.Exists,
				"workload %s already exists on this node (in network %s); detach it or use another name",
				d.Name, st.network(e.Network).def.Name)
		}
	}
	return nil, nil
}

// rename updates an endpoint's name, aliases, labels and service.
func (st *state) rename(e *endpoint, name string, desc overlay.Described) {
	if e.wasGiven(flagService) { // a driver option wins over the container's label
		desc.Service = e.Service
	}
	if e.Workload == name && slices.Equal(e.Aliases, desc.Aliases) &&
		maps.Equal(e.Labels, desc.Labels) && e.Service == desc.Service {
		return
	}
	e.Workload, e.Aliases, e.Labels, e.Service = name, desc.Aliases, desc.Labels, desc.Service
	if e.Health == "" && len(st.healthChecks(e)) > 0 {
		e.Health, e.HealthSince = overlay.HealthStarting, time.Now().Unix()
	}
	st.republishEndpoint(e)
}
