package metrics

import (
	"time"

	"github.com/heddle-net/heddle/overlay/problem"
)

var (
	problemCount = gauge("problems",
		"Number of entries in this node's list of problems that have lasted for 10 seconds. A code without any has no series, except `service-down`.",
		"code", "severity")
	serviceProblem = gauge("service_problem_info",
		"Always 1. The labels name a service for which this node reports `service-down` or `last-resort`, wherever its backends are.",
		"network", "service", "severity")
)

// minProblemAge keeps what a restart or an election causes for a moment from starting an alert.
const minProblemAge = 10 * time.Second

func (r *scrape) addProblems(all []problem.Problem) {
	r.addFailingDestinations(all)
	r.add(problemCount, 0, string(problem.ServiceDown), string(problem.Outage)) // HeddleServiceDown reads it
	for _, p := range all {
		if time.Since(p.Since) < minProblemAge {
			continue
		}
		r.add(problemCount, 1, string(p.Code), string(p.Severity))

		// Once its backends or their nodes have gone, no other metric names a service.
		if p.Code == problem.ServiceDown || p.Code == problem.LastResort {
			r.add(serviceProblem, 1, p.Subject.Network, p.Subject.Name, string(p.Severity))
		}
		if p.Code == problem.ServiceDown && p.Severity == problem.Outage {
			r.add(backends, 0, p.Subject.Network, p.Subject.Name, "used")
		}
	}
}
