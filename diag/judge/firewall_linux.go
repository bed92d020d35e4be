package judge

import (
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/overlay/problem"
)

// HostFirewall reports the host's rules that drop the traffic of workloads. One is an outage if it closes a
// port that the host publishes.
func HostFirewall(rules []ruleset.Problem, publishesPorts bool) (all []problem.Problem) {
	for _, r := range rules {
		p := problem.New(problem.HostFirewall, thisNode, "%s", r.Summary()).Fix("run `%s`", r.Remedy.Command)
		p.Port = r.Port
		if !r.BlocksPublishedIPv4 || !publishesPorts {
			p.Severity = problem.Warning
		}
		all = append(all, p)
	}
	return all
}
