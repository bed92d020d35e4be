package agent

import (
	"context"
	"maps"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// Counts summarizes one network on this node.
type Counts struct {
	Network   overlay.Network
	Endpoints map[overlay.EndpointState]int // local endpoints by state
	Leased    int                           // leased addresses of both families
	Limited   bool                          // a local endpoint has a bandwidth limit
	Services  []*services.Service           // with their backends, as seen by this node
	Resets    map[string]uint64             // connections to failed backends, by service name
}

// Counts returns a summary of each network in which the node has an endpoint, a lease or a service.
func (l *loop) Counts(ctx context.Context) (all []Counts, err error) {
	err = l.do(ctx, func(st *state) {
		byState := map[overlay.NetworkID]map[overlay.EndpointState]int{}
		limited := map[overlay.NetworkID]bool{}
		for _, e := range st.endpoints {
			if e.Bandwidth != (overlay.Bandwidth{}) {
				limited[e.Network] = true
			}
			if byState[e.Network] == nil {
				byState[e.Network] = map[overlay.EndpointState]int{}
			}
			byState[e.Network][st.displayState(e)]++
		}

		for id, n := range st.networks {
			counts := Counts{
				Network:   n.def,
				Endpoints: byState[id],
				Leased:    n.addrs.Size(),
				Limited:   limited[id],
				Services:  st.allServices(n),
			}
			if o := st.outages[id]; o != nil {
				counts.Resets = maps.Clone(o.resets)
			}
			inUse := len(counts.Endpoints) > 0 || len(counts.Services) > 0 || counts.Leased > 0
			if n.def.ID != "" && inUse {
				all = append(all, counts)
			}
		}
	})
	return all, err
}
