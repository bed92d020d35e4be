package agent

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/services"
)

// serviceState tracks the services of one network. Backends are recomputed incrementally for every
// plan.
type serviceState struct {
	input        services.Input
	source       *overlay.ClusterState // the cluster state that input was built from
	ingressOnly  bool                  // input omits the services without an ingress port
	finder       services.Finder
	current      []*services.Service // the finder's latest result
	vipSet       plan.VIPSet
	affinityVIPs plan.AffinityVIPs
	nextReplan   time.Time // when the next replan for a slow start is due
}

// update loads the network's services from the cluster state.
func (s *serviceState) update(cluster *overlay.ClusterState, id overlay.NetworkID, ingressOnly bool) {
	if s.source == cluster && s.ingressOnly == ingressOnly {
		return
	}
	s.source, s.ingressOnly = cluster, ingressOnly

	all := servicesOf(cluster, id, nil)
	if ingressOnly {
		all = slices.DeleteFunc(all, func(s overlay.Service) bool { return !s.Ingress() })
	}
	slices.SortFunc(all, func(x, y overlay.Service) int { return cmp.Compare(x.ID, y.ID) })
	if !slices.EqualFunc(all, s.input.Services, services.SameVersion) {
		s.input = services.Input{Services: all, Index: services.NewIndex(all)}
	}
}

// selecting returns the services that select r, sorted by name.
func (s *serviceState) selecting(r *overlay.Record) (matches []overlay.Service) {
	for i := range s.input.Services {
		if service := &s.input.Services[i]; service.Selects(r) {
			matches = append(matches, *service)
		}
	}
	slices.SortFunc(matches, func(x, y overlay.Service) int { return cmp.Compare(x.Name, y.Name) })
	return matches
}

// next returns the services with their backends, given the live endpoints.
func (s *serviceState) next(
	local []*overlay.Record, remote []*overlay.Claim, suspended map[overlay.NodeID]time.Time,
) []*services.Service {
	input := s.input
	input.Records, input.Claims = local, remote
	input.Nodes = s.source.Nodes
	input.Suspended = suspended
	s.current = s.finder.Next(input)
	return s.current
}

// vips returns the VIPs of the services, with their backends.
func (s *serviceState) vips(found []*services.Service, unknown datapath.Unknown) []*datapath.VIP {
	s.vipSet = s.vipSet.WithUnknown(unknown).Update(found)
	return s.vipSet.VIPs
}

// findBackends returns a network's services with their backends. Changes to local endpoints take
// effect here before peers have received them.
func (st *state) findBackends(
	n *network, cluster *overlay.ClusterState, local []*endpoint, claims []*overlay.Claim,
) []*services.Service {
	n.services.update(cluster, n.def.ID, n.ingressOnly)
	if len(n.services.input.Services) == 0 {
		n.services.current = nil
		n.services.finder = services.Finder{} // it would keep old claims in memory
		return nil
	}

	records := make([]*overlay.Record, 0, len(local))
	for _, e := range local {
		if e.state == overlay.EndpointReady && !e.isClosing {
			records = append(records, e.backendRecord(st.Self, st.effectiveTags(e, n)))
		}
	}

	input := &n.services.input
	input.Self = st.Self
	input.Policy = n.def.Policy
	input.Impaired = services.ImpairedIn(n.def, st.dataPaths())
	input.Now = time.Now()
	if n.fetch.isAwaited() {
		input.Now = time.Time{}
	}

	found := n.services.next(records, claims, st.suspendedIn(n.def))
	n.services.scheduleSlowStart(st)
	return found
}

// backendRecord returns the part of the endpoint's record on which its role as a backend depends.
// The result is immutable, and is reused while it is up to date.
func (e *endpoint) backendRecord(self overlay.NodeID, effectiveTags []string) *overlay.Record {
	ignoredTags := access.IgnoredTags(e.Tags, effectiveTags)
	cached := e.asBackend
	upToDate := cached != nil && cached.Workload == e.Workload && cached.Service == e.Service &&
		cached.Health == e.Health && cached.Since == e.HealthSince &&
		slices.Equal(cached.IPs, e.IPs) && maps.Equal(cached.Labels, e.Labels) &&
		slices.Equal(cached.Tags, effectiveTags) && slices.Equal(cached.IgnoredTags, ignoredTags)
	if upToDate {
		return cached
	}

	e.asBackend = &overlay.Record{
		Network:     e.Network,
		Owner:       self,
		Endpoint:    e.ID,
		Workload:    e.Workload,
		Service:     e.Service,
		Health:      e.Health,
		Since:       e.HealthSince,
		IPs:         e.IPs,
		Labels:      e.Labels,
		Tags:        effectiveTags,
		IgnoredTags: ignoredTags,
	}
	return e.asBackend
}

// scheduleSlowStart schedules a replan for when a backend's weight next increases.
func (s *serviceState) scheduleSlowStart(st *state) {
	due := s.finder.Due()
	if due.IsZero() || due.Equal(s.nextReplan) {
		return
	}

	s.nextReplan = due
	st.spawn(func(a *Agent) {
		sleep(a.runCtx, time.Until(due))
		_ = a.do(a.runCtx, func(st *state) { st.replan() })
	})
}

// servicesOf returns the services of a network, sorted by name. If e is not nil, it returns only
// those that select e.
func servicesOf(cluster *overlay.ClusterState, id overlay.NetworkID, e *endpoint) (matches []overlay.Service) {
	var r overlay.Record
	if e != nil {
		r = e.record()
	}

	for _, s := range cluster.Services.All() {
		if s.Network == id && (e == nil || s.Selects(&r)) {
			matches = append(matches, s)
		}
	}
	slices.SortFunc(matches, func(x, y overlay.Service) int { return cmp.Compare(x.Name, y.Name) })
	return matches
}

// isExposed reports whether the endpoint is reachable through a service, a published port or a
// proxy's routes, in addition to its own name.
func (e *endpoint) isExposed(cluster *overlay.ClusterState) bool {
	if len(e.Publish) > 0 || e.Service != "" || e.Labels["traefik.enable"] == "true" {
		return true
	}
	return len(e.Labels) > 0 && len(servicesOf(cluster, e.Network, e)) > 0
}

// hasClients reports whether the endpoint may have inbound connections to drain. Without published
// ports, that requires another endpoint or participant in its network.
func (all endpoints) hasClients(e *endpoint, n *network, cluster *overlay.ClusterState) bool {
	alone := len(n.leases) <= 1 && all.isOnlyEndpoint(e)
	return len(e.Publish) > 0 || !alone && e.isExposed(cluster)
}
