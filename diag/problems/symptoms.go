package problems

import (
	"slices"

	"github.com/heddle-net/heddle/overlay/problem"
)

// explainedBy has the codes that make another entry for the same subject redundant.
var explainedBy = map[problem.Code][]problem.Code{
	problem.ServiceEmpty:     {problem.ServiceDown}, // a node that has joined since never saw a backend
	problem.PolicyCutsOff:    {problem.PolicyClosesPort},
	problem.UnknownService:   {problem.OutsideNetwork},
	problem.Unhealthy:        {problem.UnhealthyBackend, problem.RestartLoop},
	problem.ListensOnBridge:  {problem.NotListening},
	problem.EndpointsUnknown: {problem.NodeUnreachable},
	problem.PathImpaired:     {problem.NodeUnreachable},
	problem.NotChecked:       {problem.NodeUnreachable},
}

// withoutSymptoms removes the entries whose cause has its own.
func withoutSymptoms(all []Entry) []Entry {
	isListed := map[identity]bool{}
	isBlocked := map[[2]string]bool{} // in either direction
	for _, e := range all {
		isListed[identity{e.Code, e.Subject}] = true
		if e.Code == problem.PortBlocked {
			isBlocked[[2]string{e.Sender.Node, e.Subject.Name}], isBlocked[[2]string{e.Subject.Name, e.Sender.Node}] = true, true
		}
	}

	return blameHostFirewalls(blameCauses(slices.DeleteFunc(all, func(e Entry) bool {
		if e.Impact != nil { // blameCauses decides
			return false
		}
		hasOtherCause := func(node string) bool { return !isBlocked[[2]string{node, e.Subject.Name}] }
		if e.Code == problem.PathImpaired && !slices.ContainsFunc(e.Nodes, hasOtherCause) {
			return true
		}
		return slices.ContainsFunc(explainedBy[e.Code], func(c problem.Code) bool { return isListed[identity{c, e.Subject}] })
	})))
}

// blameHostFirewalls replaces each blocked path with the rule that blocks it, if one of its ends has one.
// That rule then is an outage.
func blameHostFirewalls(all []Entry) []Entry {
	type nodePort struct{ node, port string }
	rules := map[nodePort][]int{}
	for i, e := range all {
		if e.Code != problem.HostFirewall {
			continue
		}
		for _, node := range e.Nodes {
			rules[nodePort{node, e.Port}] = append(rules[nodePort{node, e.Port}], i)
		}
	}

	culprits := func(e Entry) []int {
		if e.Code != problem.PortBlocked {
			return nil
		}
		return slices.Concat(rules[nodePort{e.Subject.Name, e.Port}], rules[nodePort{e.Sender.Node, e.Port}])
	}
	for _, e := range all {
		for _, i := range culprits(e) {
			all[i].Problem = withEffect(all[i].Problem, problem.Outage, e.Failures()...)
		}
	}
	return slices.DeleteFunc(all, func(e Entry) bool { return len(culprits(e)) > 0 })
}
