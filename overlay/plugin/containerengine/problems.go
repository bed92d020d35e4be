package containerengine

import (
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/problem"
)

// This file reports what the inventory shows to be wrong. It makes no requests.

// Stopped reports an engine that has containers in heddle's networks, and is not running.
func (f *Follower) Stopped() []problem.Problem {
	since := f.presence.stoppedAt()
	if since.IsZero() || f.networks == nil || f.networks.Availability() != overlay.Active {
		return nil
	}
	if len(f.networks.Memberships()) == 0 || !IsDockerInstalled() {
		return nil
	}
	p := problem.New(problem.EngineStopped, problem.Subject{}, "Docker is not running, but has containers in heddle's networks").
		Fix("run `systemctl start docker`")
	p.Since = since
	return []problem.Problem{p}
}

// FailedStarts reports the containers that heddle has tried to start again in vain, and the others whose
// start it has failed.
func (f *Follower) FailedStarts() (retried, others []problem.Problem) {
	if f.networks == nil {
		return nil, nil
	}
	containers, _ := f.inventory.known()
	for _, c := range containers {
		switch s := f.failedStartOf(c); {
		case s.isReported():
			retried = append(retried, s.problem())
		case c.Labels[composelabel.OneOff] == "True": // its user has seen the error
		case s.wasEarly && s.cause != docker.NotActive, s.cause == docker.Refused, s.cause == docker.Failed,
			s.lacksNetwork && docker.FailureIn(c.Error) != docker.Refused:
			others = append(others, s.problem())
		}
	}
	return retried, others
}

func (s failedStart) problem() problem.Problem {
	p := problem.New(problem.StartFailed, problem.Workload(workloadName(s.Container)),
		"failed to restart container %s: %s", s.Name, strings.ReplaceAll(docker.WithoutMark(s.err), "\n", "; "))
	p.Retried = s.isReported()
	switch {
	case s.lacksNetwork:
		return p.Fix("Docker has also disconnected it from that network, so fix the cause, and recreate the container with `heddle rollout --force-recreate` if a rollout deployed it, or else as with `docker compose up -d --force-recreate`")
	case s.cause == docker.NotReady:
		return p.Fix("fix that, and heddle starts it within a minute")
	case s.isInTime && s.cause != docker.Refused:
		return p.Fix("fix that; heddle repeats the start for five minutes, and after that, run `docker start %s`", s.Name)
	}
	return p.Fix("fix that, and run `docker start %s`", s.Name)
}

// Applicant is a running container whose label names a service.
type Applicant struct {
	Name, Workload string
	Engine         string // its command
	Project        string // of Compose, or ""
	Service        string
	Networks       []string // the heddle networks that it is in
}

// Applicants returns the containers that should be backends.
func (f *Follower) Applicants(local []overlay.Endpoint) (all []Applicant) {
	containers, _ := f.inventory.known()
	attached := f.attachedNetworks(containers, local)
	for _, c := range containers {
		if c.Labels[LabelService] != "" && c.Running && !c.isStale && !c.isSidecar() && c.Labels[composelabel.OneOff] != "True" {
			all = append(all, Applicant{
				Name: c.Name, Workload: workloadName(c), Engine: f.command(),
				Project: c.Labels[composelabel.Project], Service: c.Labels[LabelService], Networks: attached[c.ID],
			})
		}
	}
	return all
}

// attachedNetworks returns the names of the heddle networks of each container, by its ID.
func (f *Follower) attachedNetworks(containers []Container, local []overlay.Endpoint) map[string][]string {
	attached := map[string][]string{}
	for _, e := range local {
		id := f.containerOf(e, nil)
		attached[id] = append(attached[id], e.NetworkName)
	}
	if f.networks == nil {
		return attached
	}

	networks := maps.Collect(f.networks.Networks())
	for _, c := range containers {
		for _, a := range c.Networks {
			if id, isHeddles := f.networks.NetworkOf(a.NetworkID); isHeddles {
				attached[c.ID] = append(attached[c.ID], networks[id].Name)
			}
		}
	}
	return attached
}

func (f *Follower) command() string {
	if f.followsPodman.Load() {
		return "podman"
	}
	return "docker"
}

// Labels returns the labels of the engine's containers, by the name of their workload.
func (f *Follower) Labels() map[string]map[string]string {
	containers, _ := f.inventory.known()
	labels := map[string]map[string]string{}
	for _, c := range containers {
		labels[workloadName(c)] = c.Labels
	}
	return labels
}

func (c Container) hasName(name string) bool {
	names := []string{c.Name}
	if c.Labels[composelabel.OneOff] != "True" {
		names = append(names, c.Labels[composelabel.Service], c.Labels[LabelService])
	}
	for _, a := range c.Networks {
		names = append(names, a.Aliases...)
	}
	return name != "" && slices.ContainsFunc(names, func(own string) bool { return strings.EqualFold(own, name) })
}
