//go:build linux

package engines

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// This file collects what the followers know, for the diagnostics and for maintenance.

// SyncProblems reports what heddle has failed to do in an engine, including the starts that it has retried.
func (e *Engines) SyncProblems() (all []problem.Problem) {
	for _, f := range e.followers {
		retried, _ := f.FailedStarts()
		all = slices.Concat(all, f.Problems(), retried)
	}
	return all
}

// ContainerProblems reports the other engines and containers that are not running as they should, or as configured.
func (e *Engines) ContainerProblems(now time.Time, local []overlay.Endpoint, services map[string][]overlay.ServiceSpec) (all []problem.Problem) {
	for _, f := range e.followers {
		_, failed := f.FailedStarts()
		all = slices.Concat(all, f.Stopped(), failed, f.DroppedNetworks(), f.RestartLoops(now, local, services), f.BypassedDNS())
	}
	return all
}

// Applicants returns the containers that should be backends.
func (e *Engines) Applicants(local []overlay.Endpoint) (all []containerengine.Applicant) {
	for _, f := range e.followers {
		all = append(all, f.Applicants(local)...)
	}
	return all
}

// WithoutNameServers reports the containers that cannot resolve external names. hasEgress is by workload.
func (e *Engines) WithoutNameServers(hasEgress map[string]bool) (all []problem.Problem) {
	for _, f := range e.followers {
		all = append(all, f.WithoutNameServers(hasEgress)...)
	}
	return all
}

// OptionWarnings describes the options of local containers and of their networks that heddle ignores.
func (e *Engines) OptionWarnings(local []overlay.Endpoint) []problem.Problem {
	warnings := plugin.OptionWarnings(local)
	if len(local) > 0 {
		followsPodman := slices.ContainsFunc(e.followers, (*containerengine.Follower).FollowsPodman)
		warnings = append(warnings, containerengine.PodmanDNSWarnings(local, maps.Collect(e.node.Networks()), followsPodman)...)
	}
	for _, f := range e.followers {
		warnings = append(warnings, f.OptionWarnings()...)
	}
	return warnings
}

// Labels returns the labels of every container, running or not, with the name of its workload.
func (e *Engines) Labels() iter.Seq2[string, map[string]string] {
	return func(yield func(string, map[string]string) bool) {
		for _, f := range e.followers {
			for name, labels := range f.Labels() {
				if !yield(name, labels) {
					return
				}
			}
		}
	}
}

// ExplainName describes each container that has a name, but cannot be reached by it in the networks.
func (e *Engines) ExplainName(ctx context.Context, q tracing.NameQuery) (all []tracing.Absence) {
	for _, f := range e.followers {
		all = append(all, f.ExplainName(ctx, q)...)
	}
	return all
}

// LeftBehind returns the first result of containerengine.Follower.LeftBehind.
func (e *Engines) LeftBehind(namespace string, hasPort func(namespace string) bool) (left *tracing.Absence) {
	for _, f := range e.followers {
		left = cmp.Or(left, f.LeftBehind(namespace, hasPort))
	}
	return left
}

// HasStoppedEngine reports whether an engine that has containers in heddle's networks is not running.
func (e *Engines) HasStoppedEngine() bool {
	return slices.ContainsFunc(e.followers, func(f *containerengine.Follower) bool { return len(f.Stopped()) > 0 })
}

// DockerNames returns the names that Docker's own resolver has in each network.
func (e *Engines) DockerNames(ctx context.Context) map[string]map[string]bool {
	if e.docker == nil {
		return nil
	}
	return e.docker.NamesByNetwork(ctx)
}

// Starting describes the containers that are not running under their names yet, but should be. The
// warnings explain those that heddle failed to start.
func (e *Engines) Starting(ctx context.Context) (pending, warnings []string) {
	if e.docker == nil {
		return nil, nil
	}
	return e.docker.Starting(ctx)
}
