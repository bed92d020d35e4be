package agent

import (
	"cmp"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/services"
)

// served are the services of one network. What stands behind them is found again and again, at a
// cost that grows with what has changed.
type served struct {
	input    services.Input
	by       *overlay.Facts // that input was made from
	finder   services.Finder
	found    []*services.Service // by it, at last
	balanced plan.Balanced
	affine   plan.Affine
	wakes    time.Time // when the next plan is made for the sake of a slow start
}

// update takes in the services that there are.
func (s *served) update(f *overlay.Facts, id overlay.NetworkID) {
	if s.by == f {
		return
	}
	s.by = f
	all := servicesOf(f, id, nil)
	slices.SortFunc(all, func(x, y overlay.Service) int { return cmp.Compare(x.ID, y.ID) })
	if !slices.EqualFunc(all, s.input.Services, func(x, y overlay.Service) bool {
		return x.ID == y.ID && x.Updated == y.Updated
	}) {
		s.input = services.Input{Services: all, Index: services.NewIndex(all)}
	}
}

// next says what stands behind each, by the records of live endpoints.
func (s *served) next(
	records []*overlay.Record, suspended map[overlay.NodeID]time.Time,
) []*services.Service {
	in := s.input
	in.Records, in.Nodes, in.Suspended = records, s.by.Nodes, suspended
	s.found = s.finder.Next(in)
	return s.found
}

// follow are the VIPs of services, with what stands behind them.
func (s *served) follow(found []*services.Service) []*datapath.VIP {
	s.balanced = s.balanced.Follow(found)
	return s.balanced.VIPs
}

// findBackends says what stands behind the services of a network. What this node says of its own
// endpoints holds here before others have heard it.
func (p *planner) findBackends(
	st *state, n *network, claims []*overlay.Claim,
) []*services.Service {
	if n.services.update(st.Facts.Facts(), n.def.ID); len(n.services.input.Services) == 0 {
		n.services.found = nil
		return nil
	}
	var records []*overlay.Record
	for _, c := range claims {
		if c.Record.Owner != st.Self {
			records = append(records, &c.Record)
		}
	}
	for _, e := range st.endpoints {
		if e.Network == n.def.ID && e.state == overlay.EndpointReady {
			r := e.record()
			r.Network, r.Owner = e.Network, st.Self
			records = append(records, &r)
		}
	}
	in := &n.services.input
	if in.Self, in.Now = st.Self, time.Now(); n.isUnsettled() {
		in.Now = time.Time{}
	}
	found := n.services.next(records, st.Peers.Suspended())
	n.services.awaitSlowStart(st)
	return found
}

// awaitSlowStart has the node plan again when a backend's share grows next.
func (s *served) awaitSlowStart(st *state) {
	due := s.finder.Due()
	if due.IsZero() || due.Equal(s.wakes) {
		return
	}
	s.wakes = due
	st.later(func(a *Agent) {
		pause(a.life, time.Until(due))
		_ = a.do(a.life, func(st *state) { st.replan() })
	})
}

// isUnsettled says whether backends may be missing, as after a start.
func (n *network) isUnsettled() bool { return !n.synced && time.Since(n.since) < settleTime }

// servicesOf are the services of a network, or those that an endpoint is in, sorted by name.
func servicesOf(f *overlay.Facts, id overlay.NetworkID, e *endpoint) (in []overlay.Service) {
	var r overlay.Record
	if e != nil {
		r = e.record()
	}
	for _, s := range f.Services.All() {
		if s.Network == id && (e == nil || s.Selects(&r)) {
			in = append(in, s)
		}
	}
	slices.SortFunc(in, func(x, y overlay.Service) int { return cmp.Compare(x.Name, y.Name) })
	return in
}

// isReachedByOthers says whether others come to an endpoint by more than its own name: by a
// service, by published ports, or by a proxy's routes.
func (e *endpoint) isReachedByOthers(f *overlay.Facts) bool {
	return len(e.Publish) > 0 || e.Service != "" || e.Labels["traefik.enable"] == "true" ||
		len(e.Labels) > 0 && len(servicesOf(f, e.Network, e)) > 0
}

// hasClients says whether connections to an endpoint may stand that others have begun. Nobody else
// comes to one without published ports where none takes part in its network.
func (all endpoints) hasClients(e *endpoint, n *network, f *overlay.Facts) bool {
	alone := len(n.leases) <= 1 && all.isAlone(e)
	return len(e.Publish) > 0 || !alone && e.isReachedByOthers(f)
}
