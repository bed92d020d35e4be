package agent

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Resolver answers the questions of workloads.
type Resolver interface {
	// Answer is told what to answer from now on. It returns at once.
	Answer(*zone.Table)
	// Follow opens and closes what workloads ask, as the newest table has it: when it returns,
	// those whose network stands in the kernel can ask. What fails is tried again by the next call.
	Follow()
}

// followEvery is how long a resolver's place may be gone unseen.
const followEvery = time.Second

// updateNames makes the names of a view those that are answered.
func (p *planner) updateNames(st *state, v plan.View) {
	in := p.nameInput(st)
	for i, e := range in.Own {
		in.Own[i].Card.MTU = v.Networks[e.Network].MTU
	}
	for _, n := range v.Networks {
		if n.HasNoLinks() || n.HasPluginDriver() {
			continue // nobody can ask in it
		}
		in.Networks = append(in.Networks, zone.Network{
			Network: n.Network, Claims: n.Remote,
			Services: n.Services, Partial: n.Partial,
		})
	}
	p.table = p.table.Next(in)
	st.Resolver.Answer(p.table)
	st.renamed.Send()
}

// nameInput are what this node says itself, and whose endpoints have no names.
func (p *planner) nameInput(st *state) zone.Input {
	in := zone.Input{Self: st.Self, Out: map[overlay.NodeID]bool{}}
	for id := range st.Peers.Suspended() {
		in.Out[id] = true
	}
	for id, n := range st.Facts.Facts().Nodes {
		if n.Availability == overlay.Drain {
			in.Out[id] = true
		}
	}
	for _, e := range st.endpoints {
		if e.state != overlay.EndpointLost && !st.isTornDown(st.network(e.Network)) {
			in.Own = append(in.Own, e.nameEntry())
		}
	}
	return in
}

// nameEntry is the endpoint as names have it: from when it stands until it leaves it has some.
func (e *endpoint) nameEntry() zone.Endpoint {
	return zone.Endpoint{
		ID: e.ID, Network: e.Network, Workload: e.Workload, IPs: e.IPs, Aliases: e.Aliases,
		Namespace: e.Namespace, Make: e.Make, Guest: e.AddressesNotKept, Host: e.Host,
		Labels: e.Labels, Health: e.Health,
		Priority: e.Priority, Named: e.state == overlay.EndpointReady &&
			e.Health != overlay.HealthLeaving,
		Card: zone.Card{Tap: e.Tap.Name, MAC: e.MAC},
	}
}

// followResolver keeps the resolver with its networks.
func (a *Agent) followResolver(ctx context.Context) {
	tick := time.NewTicker(followEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.renamed:
		case <-tick.C:
		}
		a.Resolver.Follow()
	}
}
