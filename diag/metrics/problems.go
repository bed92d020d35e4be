package metrics

import (
	"time"

	"github.com/heddle-net/heddle/overlay/problem"
)

var problemCount = gauge("problems",
	"Number of entries in this node's list of problems that have lasted for 10 seconds. A code without any has no series, except `service-down`.",
	"code", "severity")

// minProblemAge keeps what a restart or an election causes for a moment from starting an alert.
const minProblemAge = 10 * time.Second

func (r *scrape) addProblems(all []problem.Problem) {
	r.add(problemCount, 0, string(problem.ServiceDown), string(problem.Outage)) // HeddleServiceDown reads it
	for _, p := range all {
		if time.Since(p.Since) < minProblemAge {
			continue
		}
		r.add(problemCount, 1, string(p.Code), string(p.Severity))

		// Once its backends have gone, no node would count a service's backends otherwise.
		if p.Code == problem.ServiceDown && p.Severity == problem.Outage {
			r.add(backends, 0, p.Subject.Network, p.Subject.Name, "used")
		}
	}
}
