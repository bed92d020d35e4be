package containerengine

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// ExplainName describes each container that has a name, an alias or a service, but is stopped or is in
// none of the networks. It omits the containers of other projects.
func (f *Follower) ExplainName(ctx context.Context, q tracing.NameQuery) []tracing.Absence {
	f.inventory.settle(ctx)
	containers, _ := f.inventory.known()
	local, _ := f.workloads.Endpoints(ctx) // there are none outside a cluster

	s := nameSearch{NameQuery: q, attached: f.attachedNetworks(containers, local), engine: f.command(), now: time.Now()}
	return s.absences(containers)
}

// nameSearch looks for the containers that a client may mean by a name.
type nameSearch struct {
	tracing.NameQuery
	attached map[string][]string // the names of each container's heddle networks, by its ID
	engine   string              // its command
	now      time.Time
}

// absences returns those in the client's networks first.
func (s nameSearch) absences(containers []Container) []tracing.Absence {
	var client Container
	if i := slices.IndexFunc(containers, func(c Container) bool { return workloadName(c) == s.Client }); i >= 0 {
		client = containers[i]
	}

	var inside, outside []tracing.Absence
	for _, c := range containers {
		switch {
		case !c.hasName(s.Name) && workloadName(c) != s.Name:
		case s.isInside(c) || c.sharesNetworkWith(client) && !c.Running:
			if !c.Running {
				inside = append(inside, s.notRunning(c))
			}
		case s.IsInsideOnly || s.isForeign(c):
		case !c.Running:
			outside = append(outside, s.notRunning(c))
		case len(s.Networks) > 0:
			outside = append(outside, tracing.Absence{
				Container: c.Name, Reason: "is not in network " + s.Networks[0], Code: problem.OutsideNetwork, IsOwn: true,
				Command: shell.Command("%s network connect %s %s", s.engine, s.Networks[0], c.Name),
			})
		}
	}
	return append(inside, outside...)
}

func (s nameSearch) isInside(c Container) bool {
	return slices.ContainsFunc(s.Networks, func(network string) bool {
		// A container that has never run has only the names of its networks.
		isNamed := func(a NetworkAttachment) bool { return a.NetworkID == "" && a.Network == network }
		return slices.Contains(s.attached[c.ID], network) || slices.ContainsFunc(c.Networks, isNamed)
	})
}

// isForeign reports whether a container outside the client's networks may be another project's. Many
// projects have a "db".
func (s nameSearch) isForeign(c Container) bool {
	project := c.Labels[composelabel.Project]
	switch {
	case project != "" && s.Project != "":
		return project != s.Project
	case len(s.attached[c.ID]) > 0:
		return true
	}
	isMeant := strings.EqualFold(workloadName(c), s.Name) || strings.EqualFold(c.Labels[LabelService], s.Name)
	return project != "" && !isMeant
}

func (c Container) sharesNetworkWith(other Container) bool {
	return slices.ContainsFunc(c.Networks, func(a NetworkAttachment) bool {
		hasNames := a.Network != "bridge" // Docker's default network has none
		return hasNames && slices.ContainsFunc(other.Networks, func(b NetworkAttachment) bool { return a.Network == b.Network })
	})
}

func (s nameSearch) notRunning(c Container) tracing.Absence {
	a := tracing.Absence{Container: c.Name, Reason: "is stopped", Command: shell.Command("%s start %s", s.engine, c.Name), IsOwn: true}
	switch {
	case c.Status == "restarting" || c.keepsRestarting(s.now):
		a.Reason, a.Code, a.Command = "is restarting", problem.RestartLoop, shell.Command("%s logs %s", s.engine, c.Name)
	case c.Error != "":
		a.Reason, a.Code = "is stopped, because it failed to start", problem.StartFailed
	case c.exitCode != 0:
		a.Reason = fmt.Sprintf("is stopped (exit code %d)", c.exitCode)
	}
	return a
}
