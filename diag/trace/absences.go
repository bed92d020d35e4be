//go:build linux

package trace

import (
	"context"
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// projectOf returns the Compose project of a workload, or "".
func projectOf(e overlay.Endpoint) string { return e.Labels["com.docker.compose.project"] }

// absence returns a container that has a name in one of the networks, or should have.
func (t Tracer) absence(ctx context.Context, name string, networks ...string) (_ tracing.Absence, found bool) {
	if t.Absences == nil {
		return tracing.Absence{}, false
	}
	name, _ = naming.TrimDomain(name)
	for _, network := range networks {
		name = strings.TrimSuffix(name, "."+network)
	}

	all := t.Absences(ctx, tracing.NameQuery{Name: name, Networks: networks})
	if len(all) == 0 {
		return tracing.Absence{}, false
	}
	return all[0], true
}

// explainName replaces the error for an unknown destination, if a container has that name.
func (t Tracer) explainName(ctx context.Context, p path, name string, err error) error {
	if !p.isUnknownName {
		return err
	}
	a, found := t.absence(ctx, name, networks(append(p.alternatives, p.from))...)
	if !found {
		return err
	}
	return overlay.Errorf(overlay.NotFound, "%s does not resolve, because container %s on %s %s; run `%s` there",
		name, a.Container, a.Node, a.Reason, a.Command)
}

// explainEmpty returns the stage of a service without backends, with the container that should be one.
func (t Tracer) explainEmpty(ctx context.Context, s emptyService, stage tracing.Stage) tracing.Stage {
	stage = s.fault(stage)
	a, found := t.absence(ctx, s.name, s.network)
	if !found {
		return stage
	}
	return faulty(stage, fmt.Sprintf("%s; container %s on %s %s", stage.Found, a.Container, a.Node, a.Reason),
		fmt.Sprintf("%s   # on %s", a.Command, a.Node))
}
