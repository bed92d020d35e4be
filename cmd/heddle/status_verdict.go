package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// statusVerdict sums up a node's list in one line, whose first word is ok, unknown, warning or outage.
// Scripts search the status for "problems" and for codes, so it has no such word that the rest lacks.
func statusVerdict(s overlay.Status) string {
	state, reason := nodeState(s)
	parts := []string{state + " on this node" + reason}
	if s.Silenced > 0 {
		parts = append(parts, fmt.Sprintf("%d silenced", s.Silenced))
	}

	switch {
	case len(s.Peers) == 0:
	case s.Role == overlay.Manager:
		parts = append(parts, "for all nodes, run `heddle doctor --cluster`")
	default:
		parts = append(parts, "for all nodes, run `heddle doctor --cluster` on a manager")
	}
	return strings.Join(parts, "; ")
}

func nodeState(s overlay.Status) (state, reason string) {
	var urgent []string
	isIncomplete := false
	for _, p := range s.ProblemList {
		isIncomplete = isIncomplete || p.Code == problem.NotChecked
		if p.Severity != problem.Advice && p.Code != problem.NotChecked && !slices.Contains(urgent, string(p.Code)) {
			urgent = append(urgent, string(p.Code))
		}
	}
	isUnlisted := func(line string) bool {
		return !slices.ContainsFunc(s.ProblemList, func(p problem.Problem) bool { return isLineOf(p, line) })
	}

	switch {
	case len(urgent) > 0:
		return string(s.ProblemList[0].Severity), ": " + overlay.Several(urgent)
	case isIncomplete:
		return "unknown", ": a check did not run"
	case slices.ContainsFunc(s.Problems, isUnlisted):
		return "unknown", ": a fault is not confirmed yet"
	}
	return "ok", ""
}
