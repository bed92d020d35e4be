package judge

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls/rows"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/terms"
)

// Service is a service that should have backends, as one node sees it.
type Service struct {
	ID      overlay.ServiceID
	Name    string
	Network *overlay.Network
	// Backends has all of them, or only one if that is healthy.
	Backends []overlay.BackendRow
	Past
}

// Services returns the services whose backends a node knows: those in its zones, and on a manager the
// listed ones.
func Services(state *overlay.ClusterState, zones map[overlay.NetworkID]*zone.Zone, listed []overlay.ServiceRow) (all []Service) {
	inZone := map[overlay.ServiceID]bool{}
	for _, z := range zones {
		for _, s := range z.Services() {
			inZone[s.ID] = true
			if z.Fetching || s.IsExternal() {
				continue
			}
			if i := slices.IndexFunc(s.Backends, func(b services.Backend) bool { return b.Active && b.Reason == "" }); i >= 0 {
				s = &services.Service{Service: s.Service, Backends: s.Backends[i : i+1]}
			}
			all = append(all, Service{ID: s.ID, Name: s.Name, Network: &z.Network, Backends: rows.Backends(s, state.Nodes)})
		}
	}

	for _, s := range listed {
		if _, exists := state.Services.Get(s.ID); exists && !inZone[s.ID] && !s.IsExternal() {
			all = append(all, Service{ID: s.ID, Name: s.Name, Network: new(state.Networks.At(s.NetworkID)), Backends: s.Backends})
		}
	}
	slices.SortFunc(all, func(a, b Service) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Network.Name, b.Network.Name))
	})
	return all
}

func isActive(b overlay.BackendRow) bool  { return b.Used }
func isHealthy(b overlay.BackendRow) bool { return b.Used && b.Out == "" }

// Reach is what a node knows about the other nodes.
type Reach struct {
	Paths   overlay.DataPaths
	Missing []problem.Problem // of the nodes whose endpoints are unknown, and may be serving
}

// Problem reports a service without a healthy backend.
func (s Service) Problem(r Reach) (p problem.Problem, found bool) {
	switch {
	case slices.ContainsFunc(s.Backends, isHealthy):
		return p, false
	case slices.ContainsFunc(s.Backends, isActive):
		p = s.lastResort(r)
	default:
		p = s.down(r)
	}

	if s.mayServeUnseen(r) && p.Severity == problem.Outage {
		p.Severity = problem.Warning
	}
	p.Since = s.Degraded
	return p, true
}

// mayServeUnseen reports whether the last backend is on a node whose endpoints are unknown.
func (s Service) mayServeUnseen(r Reach) bool {
	hadLastBackend := func(m problem.Problem) bool { return m.Subject == problem.Node(s.Last.Node) }
	return slices.ContainsFunc(r.Missing, hadLastBackend)
}

func (s Service) describe(code problem.Code, what string) problem.Problem {
	return problem.New(code, problem.Service(s.Network.Name, s.Name), "service %s in network %s %s", s.Name, s.Network.Name, what).
		Fix("run `heddle service ps %s/%s`", s.Network.Name, s.Name)
}

func (s Service) down(r Reach) problem.Problem {
	const what = "has no working backend"
	isNew := s.Last == services.LastBackend{}
	switch {
	case len(s.Backends) > 0 && isNew && !slices.ContainsFunc(s.Backends, isUnhealthy):
		return s.describe(problem.ServiceEmpty, what+": "+reasons(s.Backends)).As(problem.Advice)
	case len(s.Backends) > 0:
		return s.describe(problem.ServiceDown, what+": "+reasons(s.Backends)).As(problem.Outage)
	case isNew:
		return s.describe(problem.ServiceEmpty, what).As(problem.Advice)
	}

	p := s.describe(problem.ServiceDown, fmt.Sprintf("%s: the last one was %s on %s", what, s.Last.Workload, s.Last.Node)).As(problem.Outage).
		Fix("start it again there or, if it is stopped on purpose, run `heddle service update %s/%s --label %s=%s`",
			s.Network.Name, s.Name, problem.LabelSilence, problem.ServiceDown).
		KeepLine()
	if s.mayServeUnseen(r) {
		return p.Fix("start %s, or run `systemctl start heddle` there", s.Last.Node)
	}
	return p.Fix("if its project is finished, run `heddle service rm %s/%s`; otherwise start it again there or, during a planned stop, hide this and every later outage with `heddle service update %[1]s/%[2]s --label %s=%s`",
		s.Network.Name, s.Name, problem.LabelSilence, problem.ServiceDown)
}

func isUnhealthy(b overlay.BackendRow) bool { return b.Out == string(services.Unhealthy) }

func (s Service) lastResort(r Reach) problem.Problem {
	used := slices.DeleteFunc(slices.Clone(s.Backends), func(b overlay.BackendRow) bool { return !b.Used })
	impaired := services.ImpairedIn(*s.Network, r.Paths)
	mayReply := func(b overlay.BackendRow) bool { return impaired[b.NodeID].State != overlay.DataPathSilent }
	isFailing := func(b overlay.BackendRow) bool { return isUnhealthy(b) || b.Out == string(services.Suspended) }

	p := s.describe(problem.LastResort, "uses a last resort, because it has no better backend: "+reasons(used))
	switch {
	case !slices.ContainsFunc(used, mayReply):
		return p.As(problem.Outage)
	case slices.ContainsFunc(used, isFailing):
		return p.As(problem.Warning)
	}
	return p.As(problem.Advice)
}

// reasons says what is wrong with each backend.
func reasons(backends []overlay.BackendRow) string {
	var all []string
	for _, b := range backends {
		text := fmt.Sprintf("%s on %s is %s", b.Workload, b.Node, terms.BackendState.Text(b.Out))
		if b.Detail != "" {
			text += " (" + b.Detail + ")"
		}
		all = append(all, text)
	}
	return overlay.Several(all)
}
