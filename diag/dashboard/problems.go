package dashboard

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// maxProblems limits the rows that the page gets. Its header counts all.
const maxProblems = 200

// problemRow is an entry of the cluster's list, with its position.
type problemRow struct {
	problems.Entry
	Rank  int
	Group string `json:",omitempty"` // the box on the map, if the subject is a destination
}

// pollProblems returns the merged lists of all nodes that the daemon may ask, and those lists.
func (d *daemon) pollProblems(ctx context.Context) ([]problems.Entry, []problem.NodeReport) {
	reports, err := d.Problems(ctx)
	if err != nil {
		unknown := problem.New(problem.NotChecked, problem.Subject{}, "failed to list the problems: %v", err)
		return []problems.Entry{{Problem: unknown.As(problem.Warning).Fix("run `heddle doctor`")}}, nil
	}
	return problems.Merge(reports), reports
}

// unchecked returns the nodes without a complete report. The merged list cannot tell: a worker asks nobody,
// and a drained node that is down is only advice.
func unchecked(nodes []overlay.NodeRow, reports []problem.NodeReport) (names []string) {
	isChecked := map[string]bool{}
	for _, r := range reports {
		isChecked[r.Node] = !slices.ContainsFunc(r.Problems, func(p problem.Problem) bool { return p.Code == problem.NotChecked })
	}
	for _, n := range nodes {
		if !isChecked[n.Name] {
			names = append(names, n.Name)
		}
	}
	return names
}

// addProblems adds the list, and returns the number of entries that are more than advice.
func (l lists) addProblems(all []problems.Entry, g graph) (count int) {
	for i, e := range all {
		if i < maxProblems {
			l.add("problems", fmt.Sprint(i), problemRow{Entry: e, Rank: i, Group: g.failing[e.Subject]})
		}
		if e.Severity != problem.Advice {
			count++
		}
	}
	return count
}

// marks says which objects the page shows as broken, and why.
type marks struct {
	worst   map[problem.Subject]problem.Problem
	refused map[problem.Subject][]string // the closed ports of workloads
	isDown  map[overlay.NodeID]bool
}

func marksOf(s Snapshot) marks {
	m := marks{worst: map[problem.Subject]problem.Problem{}, refused: map[problem.Subject][]string{}, isDown: map[overlay.NodeID]bool{}}
	for _, n := range s.Nodes {
		m.isDown[n.ID] = n.Status == "down"
	}

	for _, e := range slices.Backward(s.Problems) {
		if e.Severity == problem.Advice {
			continue
		}
		for _, subject := range subjectsOf(e) {
			m.worst[subject] = e.Problem
			if e.Code == problem.NotListening {
				m.refused[subject] = append(m.refused[subject], e.Port)
			}
		}
	}
	return m
}

// subjectsOf returns all the objects that an entry stands for.
func subjectsOf(e problems.Entry) (all []problem.Subject) {
	switch {
	case len(e.Replicas) > 0:
		return e.Replicas
	case e.Subject != problem.Subject{}:
		return []problem.Subject{e.Subject}
	}
	for _, node := range e.Nodes {
		all = append(all, problem.Node(node))
	}
	return all
}

func subjectOf(e overlay.Endpoint) problem.Subject {
	return problem.Subject{Kind: problem.KindWorkload, Name: e.Name, Node: e.NodeName}
}

// whyDown says why an endpoint does not serve, or returns "".
func (m marks) whyDown(e overlay.Endpoint) string {
	switch p := m.worst[subjectOf(e)]; {
	case p.Severity == problem.Outage:
		return p.Text
	case m.isDown[e.Node]:
		return fmt.Sprintf("%s is on node %s, which is down", e.Name, e.NodeName)
	case e.State == overlay.EndpointLost, e.State == overlay.EndpointFailed:
		return fmt.Sprintf("the endpoint of %s has the state %s", e.Name, e.State)
	case strings.HasPrefix(e.Health, overlay.HealthUnhealthy):
		return e.Name + " is " + e.Health
	}
	return ""
}
