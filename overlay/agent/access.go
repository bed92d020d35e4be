package agent

import (
	"fmt"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/problem"
)

// self returns this node's entry in the cluster state.
func (c *common) self() overlay.Node { return c.Cluster.State().Nodes[c.Self] }

// isAdmitted reports whether the network's policy lets this node participate.
func (c *common) isAdmitted(def overlay.Network) bool {
	return !def.Policy.RestrictsNodes() || def.Policy.AdmitsNode(c.self())
}

// effectiveTags returns those of a local endpoint's tags that this node may assign. The row and the
// record keep all of them, so that they count again if the policy or the node's labels change.
func (c *common) effectiveTags(e *endpoint, n *network) []string {
	if !n.def.Policy.RestrictsNodes() {
		return e.Tags
	}
	return access.Tags(n.def.Policy, c.self(), e.Tags)
}

// admittedParticipants returns the participants that this node exchanges traffic with. The policy may exclude
// either of the two.
func (st *state) admittedParticipants(n *network, all []overlay.NodeID) (admitted []overlay.NodeID) {
	if !n.def.Policy.RestrictsNodes() {
		return all
	}

	nodes := st.Cluster.State().Nodes
	selfAdmitted := st.isAdmitted(n.def)
	for _, id := range all {
		if id == st.Self || selfAdmitted && n.def.Policy.AdmitsNode(nodes[id]) {
			admitted = append(admitted, id)
		}
	}
	return admitted
}

// trackAdmission notices when the policy excludes this node or admits it again. In the latter case
// the node fetches the records that its peers have withheld in the meantime.
func (st *state) trackAdmission(n *network) {
	excluded := !st.isAdmitted(n.def)
	switch {
	case excluded && !n.excluded:
		st.Log.Warn("a network's policy excludes this node; its workloads there are cut off from other nodes",
			"network", n.def.Name)
	case !excluded && n.excluded:
		st.Log.Info("a network's policy admits this node again", "network", n.def.Name)
		n.fetch.succeeded = false
	}
	n.excluded = excluded
}

// accessProblems reports each workload that has lost access or tags since its attach.
func (st *state) accessProblems() (all []problem.Problem) {
	for _, e := range st.endpoints {
		n := st.networks[e.Network]
		if n == nil || !n.def.Policy.RestrictsNodes() || e.isLost() {
			continue
		}
		err := access.CheckAttach(n.def, st.self(), e.Tags)
		if err == nil {
			continue
		}

		message := fmt.Sprintf("workload %s is cut off from other nodes: %v", e.Workload, err)
		if st.isAdmitted(n.def) {
			message = fmt.Sprintf("a tag of workload %s is ignored: %v", e.Workload, err)
		}
		all = append(all, problem.FromMessages(problem.PolicyExcludesNode, problem.Workload(e.Workload), message)...)
	}
	return sortProblems(all)
}
