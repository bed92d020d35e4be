package metrics

import (
	"cmp"
	"slices"

	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay/problem"
)

var (
	knownDestinations = gauge("known_destinations",
		"Number of pairs of a client and a destination that this node remembers to have worked.")
	failingDestinations = gauge("failing_destinations",
		"Number of destinations to which this node's workloads keep failing to connect, with the code of the problem that lists them. "+
			"The 50 worst and oldest have their own series. The others are counted without a network and a destination.",
		"code", "severity", "network", "destination")
)

const maxNamedDestinations = 50

// addFailingDestinations has no minimum age, because a failure has lasted even if the entry of its cause is new.
func (r *scrape) addFailingDestinations(all []problem.Problem) {
	type failure struct {
		problem.Failure
		in *problem.Problem
	}
	var failures []failure
	for i, p := range all {
		for _, f := range p.Failures() {
			failures = append(failures, failure{f, &all[i]})
		}

		// An impact has its own limit, which may have dropped the worst destination.
		isNamed := slices.ContainsFunc(p.Failures(), func(f problem.Failure) bool { return f.Severity == p.Severity })
		if p.Code == problem.ConnectionsFailing && !isNamed {
			r.add(failingDestinations, 1, string(p.Code), string(p.Severity), "", "")
		}
	}

	// A new failure must not take the series of an older one, whose alert would end.
	slices.SortStableFunc(failures, func(a, b failure) int {
		return cmp.Or(problems.CompareSeverity(a.Severity, b.Severity), a.in.Since.Compare(b.in.Since))
	})
	for i, f := range failures {
		if i >= maxNamedDestinations {
			f.Network, f.Destination = "", ""
		}
		r.add(failingDestinations, 1, string(f.in.Code), string(f.Severity), f.Network, f.Destination)
	}
}
