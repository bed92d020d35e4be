package agent

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/maintenance"
	"github.com/heddle-net/heddle/overlay/services"
)

const (
	// surveyTimeout limits the probes of a survey, so that the leader gets its answer in time.
	surveyTimeout      = 1500 * time.Millisecond
	surveyPollInterval = 20 * time.Millisecond
)

// probedBackend is another node's backend, to which the data path is being probed.
type probedBackend struct {
	services.Backend
	service   overlay.ServiceID
	encrypted bool
}

// surveyedBackend is a local backend with the facts about all endpoints of its workload.
type surveyedBackend struct {
	service  *services.Service
	endpoint overlay.EndpointID
	workload maintenance.Workload
	servers  []server // parallel to workload
}

// Survey checks this node's backends of some services as an activation does, and lists the other nodes'
// backends that it cannot reach well.
func (a *Agent) Survey(ctx context.Context, r maintenance.SurveyRequest) (maintenance.Survey, error) {
	survey := maintenance.Survey{}
	var local []surveyedBackend
	var remote []probedBackend
	err := a.do(ctx, func(st *state) {
		for _, n := range st.networks {
			for _, s := range n.services.current {
				if !slices.Contains(r.Services, s.ID) {
					continue
				}
				survey[s.ID] = avoidedBackends(s)
				local = append(local, st.surveyedBackends(s)...)
				if r.Probe && st.Prober != nil {
					remote = append(remote, st.probeBackends(n, s)...)
				}
			}
		}
	})
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	findings := make([]maintenance.Finding, len(local))
	var checks sync.WaitGroup
	for i, b := range local {
		checks.Go(func() { findings[i] = a.checkBackend(ctx, b) })
	}
	for _, b := range remote {
		if path := a.awaitDataPath(ctx, b); path.Impaired() {
			survey[b.service][b.Endpoint] = maintenance.Finding{Avoided: path.Reason()}
		}
	}

	checks.Wait()
	for i, b := range local {
		survey[b.service.ID][b.endpoint] = findings[i]
	}
	return survey, nil
}

func avoidedBackends(s *services.Service) map[overlay.EndpointID]maintenance.Finding {
	findings := map[overlay.EndpointID]maintenance.Finding{}
	for _, b := range s.Backends {
		if b.Reason == services.Suspended {
			findings[b.Endpoint] = maintenance.Finding{Avoided: cmp.Or(b.Detail, "its node is unreachable")}
		}
	}
	return findings
}

func (st *state) probeBackends(n *network, s *services.Service) (all []probedBackend) {
	for _, b := range s.Backends {
		if b.Node != st.Self && b.Rank == services.Ready && st.Prober.ProbeDataPath(n.def.ID, b.Node) {
			all = append(all, probedBackend{Backend: b, service: s.ID, encrypted: n.def.Encrypted})
		}
	}
	return all
}

// awaitDataPath returns the verdict on the path to a backend. Without a reply in time, it is silent.
func (a *Agent) awaitDataPath(ctx context.Context, b probedBackend) overlay.DataPath {
	for {
		path := a.Prober.DataPaths().To(b.Node, b.encrypted)
		if path.State != "" || ctx.Err() != nil {
			path.State = cmp.Or(path.State, overlay.DataPathSilent)
			return path
		}
		sleep(ctx, surveyPollInterval)
	}
}

func (st *state) surveyedBackends(s *services.Service) (all []surveyedBackend) {
	for _, backend := range s.Backends {
		e := st.endpoints[backend.Endpoint]
		if e == nil || e.isLost() || e.drain != nil {
			continue
		}

		b := surveyedBackend{service: s, endpoint: e.ID}
		for _, other := range st.endpoints {
			if e.isSameRun(other) && other.drain == nil {
				facts := st.factsOf(other)
				facts.NodeDrained = false // the leader knows of an activation first
				b.workload, b.servers = append(b.workload, facts), append(b.servers, st.serverOf(other, facts))
			}
		}
		all = append(all, b)
	}
	return all
}

func (a *Agent) checkBackend(ctx context.Context, b surveyedBackend) (f maintenance.Finding) {
	hasPorts := len(b.service.KnownPorts()) > 0
	for i, s := range b.servers {
		b.workload[i].Unbound = a.unbound(ctx, s)
		if s.row.ID == b.endpoint && hasPorts && b.workload[i].Unbound != "" {
			f.Closed = !a.listensOnAny(ctx, &s.row, slices.Concat(s.ports...)) && !hasExpired(ctx)
		}
	}
	f.Unready = b.workload.WhyNoSpare()
	return f
}

// hasExpired reports whether ctx is over. A dial can time out just before its context does.
func hasExpired(ctx context.Context) bool {
	deadline, _ := ctx.Deadline()
	return ctx.Err() != nil || !time.Now().Before(deadline)
}
