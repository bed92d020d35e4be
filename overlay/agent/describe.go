package agent

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Describe says what a workload that stands is called and behind: its endpoints are stated anew
// where that changes them. The name must be no other workload's on this node.
func (a *Agent) Describe(ctx context.Context, d overlay.Description) error {
	if err := d.Validate(); err != nil {
		return err
	}
	for {
		var busy chan struct{}
		var err error
		if e := a.do(ctx, func(st *state) {
			if busy, err = st.makeWayForName(d); busy != nil || err != nil {
				return
			}
			for id, is := range d.Endpoints {
				if e := st.endpoints[id]; e != nil && e.state == overlay.EndpointReady &&
					e.leaving == nil {
					st.rename(e, d.Name, is)
				}
			}
		}); e != nil || err != nil || busy == nil {
			return first(e, err)
		}
		if err := await(ctx, busy, "what is under way with "+d.Name); err != nil {
			return err
		}
	}
}

// makeWayForName makes way for a description: it answers what is under way with what is described
// or has its name, and refuses a name that another workload has. One that is lost or leaves has it
// no more.
func (st *state) makeWayForName(d overlay.Description) (busy chan struct{}, err error) {
	for id, e := range st.endpoints {
		_, described := d.Endpoints[id]
		switch {
		case !described && e.Workload != d.Name, e.leaving != nil:
		case e.changing != nil:
			return e.changing, nil
		case described, d.Container != "" && e.Container.ID == d.Container:
		case e.state == overlay.EndpointLost && e.Container.ID == "":
			st.dropLost(e)
		default:
			return nil, overlay.Errorf(overlay.Exists,
				"this node has a workload %s already (in network %s); detach it, or give one of them another name", d.Name, st.network(e.Network).def.Name)
		}
	}
	return nil, nil
}

// rename gives an endpoint its name and what goes with it.
func (st *state) rename(e *endpoint, name string, is overlay.Described) {
	if e.Workload == name && slices.Equal(e.Aliases, is.Aliases) &&
		maps.Equal(e.Labels, is.Labels) && e.Service == is.Service {
		return
	}
	e.Workload, e.Aliases, e.Labels, e.Service = name, is.Aliases, is.Labels, is.Service
	if e.Health == "" && len(e.healthChecks(st.Facts.Facts())) > 0 {
		e.Health, e.Since = overlay.HealthStarting, time.Now().Unix()
	}
	st.restateEndpoint(e)
}
