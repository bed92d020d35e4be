package metrics

import "github.com/heddle-net/heddle/datapath"

var (
	policyDenied = counter("policy_denied_packets",
		"Packets on this node that no rule of a network's policy allows. The action is \"dropped\", or \"audited\" if they passed because the policy is in audit mode.",
		"network", "action")
	policyOmitted = counter("policy_omitted_log_entries",
		"Packets on this node that the rate limit left out of a network's flow log.",
		"network")
)

// readPolicy collects the counters of a network's policy on this node.
func readPolicy(k Kernel, ns datapath.NS, network string, t *totals) {
	location := ns.Path + " policy"
	c, err := k.PolicyCounters(ns)
	if err != nil {
		t.keep(location)
		return
	}
	t.add(source{location: location, name: "dropped", family: policyDenied}, c.Denied, network, "dropped")
	t.add(source{location: location, name: "audited", family: policyDenied}, c.Audited, network, "audited")
	t.add(source{location: location, name: "omitted", family: policyOmitted}, c.Omitted, network)
}
