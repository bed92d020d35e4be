package agent

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Both waits start with a network's first fetch.
const (
	// answerWait is how long answers and commands wait for missing records.
	answerWait = 5 * time.Second
	// backendWait is how long the backends of an unknown node stay in use although its daemon is
	// unreachable. That daemon may only be restarting too, and without it, a virtual IP cannot get them back.
	backendWait = 15 * time.Second
)

// isIncomplete reports whether records may be missing. Saved ones count once the first attempt has ended.
func (f *fetch) isIncomplete() bool { return !f.attempted || len(f.missing) > 0 }

// isAwaited reports whether answers that depend on missing records should still wait. In a network that is
// new to this node, no earlier answer can be lost, so they wait only for the live peers.
func (f *fetch) isAwaited() bool {
	hasAllThatPeersHave := f.inherited == nil && f.succeeded
	return f.isIncomplete() && !hasAllThatPeersHave && time.Since(f.began) < answerWait
}

// scheduleWaitsEnd arranges a plan for the end of each wait.
func (st *state) scheduleWaitsEnd(n *network) {
	for _, wait := range []time.Duration{answerWait, backendWait} {
		st.after(wait, func(st *state) {
			if n.fetch.isIncomplete() {
				st.replan()
			}
		})
	}
}

// leasedTo returns the addresses in a node's lease.
func (n *network) leasedTo(id overlay.NodeID) (all []datapath.AddrRange) {
	var lease overlay.Lease
	if n.leases[id].Decode(overlay.DomainLease, &lease) != nil {
		return nil
	}
	for _, grant := range lease.Grants {
		all = append(all, datapath.AddrRange{First: grant.First, Last: grant.Last})
	}
	return all
}

// isCurrentPeer reports whether id is another node that may exchange traffic with this one in a network.
// Nothing of any other node counts as missing, so a removal or an exclusion waits for no record.
func (st *state) isCurrentPeer(n *network, id overlay.NodeID) bool {
	if id == st.Self || !n.def.SpansNodes() || !n.isParticipant(id) {
		return false
	}

	cluster := st.Cluster.State()
	if _, removed := cluster.Removals[id]; removed || st.Peers.Removed(id) {
		return false
	}
	return !n.def.Policy.RestrictsNodes() || st.isAdmitted(n.def) && n.def.Policy.AdmitsNode(cluster.Nodes[id])
}

// lacksRecords reports whether a current peer's node record or endpoints are neither saved nor received.
func (st *state) lacksRecords(n *network, id overlay.NodeID, nodes *nodeView) bool {
	_, hasNodeRecord := nodes.records[id]
	return st.isCurrentPeer(n, id) && (!hasNodeRecord || !st.Peers.Knows(n.def.ID, id) && len(n.leasedTo(id)) > 0)
}

// nodesWithoutRecords returns the participants for which lacksRecords holds.
func (st *state) nodesWithoutRecords(n *network) []overlay.NodeID {
	nodes := st.nodes()
	return slices.DeleteFunc(n.participants(), func(id overlay.NodeID) bool { return !st.lacksRecords(n, id, nodes) })
}

// noteMissingNodes records what the first fetch did not bring. A node that joins later sends its records.
func (st *state) noteMissingNodes(n *network) {
	n.fetch.missing = map[overlay.NodeID]bool{}
	for _, id := range st.nodesWithoutRecords(n) {
		n.fetch.missing[id] = true
		if n.fetch.inherited != nil {
			st.Log.Warn("a node's endpoints are unknown; keeping the kernel's entries for them until it responds or is removed",
				"network", n.def.Name, "node", st.Cluster.State().NodeName(id))
		}
	}
}

// reviewMissingNodes forgets the nodes that are no longer missing, and asks those that have returned. A node
// without endpoints would send nothing by itself.
func (st *state) reviewMissingNodes(n *network, nodes *nodeView) {
	f := &n.fetch
	maps.DeleteFunc(f.missing, func(id overlay.NodeID, _ bool) bool { return !st.lacksRecords(n, id, nodes) })
	if !f.isIncomplete() {
		f.inherited = nil
	}
	if len(f.missing) == 0 || !f.succeeded { // a failed fetch is retried anyway
		return
	}

	suspended := st.Peers.Suspended()
	for id, isDue := range f.missing {
		_, isDown := suspended[id]
		if f.missing[id] = isDown; isDue && !isDown {
			f.succeeded = false
		}
	}
	st.fetchRecords(n.def.ID)
}

// missingRecords returns what a plan lacks in a network. It is the only source of that knowledge for the
// kernel, DNS, discovery and commands (decision 67).
func (st *state) missingRecords(n *network, nodes *nodeView) plan.Missing {
	f := &n.fetch
	missing := plan.Missing{Fetching: f.isAwaited()}
	if f.inherited == nil {
		return missing
	}

	unknown := slices.Sorted(maps.Keys(f.missing))
	if !f.attempted { // the earlier daemon may have acted on records that it did not get to save
		unknown = slices.DeleteFunc(n.participants(), func(id overlay.NodeID) bool { return !st.isCurrentPeer(n, id) })
	}

	suspended, paths := st.Peers.Suspended(), st.dataPaths()
	for _, id := range unknown {
		_, hasNodeRecord := nodes.records[id]
		_, isDown := suspended[id]
		isSilent := paths.To(id, n.def.Encrypted).State == overlay.DataPathSilent

		node := plan.NewUnknownNode(id, n.leasedTo(id))
		node.LacksVTEP = !hasNodeRecord
		node.Drained = nodes.drained[id]
		node.Failing = isSilent || isDown && time.Since(f.began) >= backendWait
		node.TagsChanged = tagsChanged(f.inherited, nodes.cluster, n.def.ID, id)
		missing.Nodes = append(missing.Nodes, node)
	}
	missing.Ports = unchangedPorts(f.inherited, nodes.cluster, n.def.ID, st.Self)
	return missing
}

// tagsChanged reports whether a node has lost the right to a tag between two states, or an egress IP
// selects other tags.
func tagsChanged(before, now *overlay.ClusterState, network overlay.NetworkID, node overlay.NodeID) bool {
	if before == now {
		return false
	}

	if policy := now.Networks.At(network).Policy; policy != nil {
		earlier := before.Networks.At(network).Policy
		for tag := range policy.Tags {
			if earlier.MayAssign(before.Nodes[node], tag) && !policy.MayAssign(now.Nodes[node], tag) {
				return true
			}
		}
	}
	return slices.ContainsFunc(now.EgressIPs, func(e overlay.EgressIP) bool {
		return e.Network == network && slices.ContainsFunc(before.EgressIPs, func(earlier overlay.EgressIP) bool {
			return earlier.Name == e.Name && !slices.Equal(earlier.Tags, e.Tags)
		})
	})
}

// unchangedPorts returns a network's ingress ports that lead from a node to the same backends in both states.
func unchangedPorts(before, now *overlay.ClusterState, network overlay.NetworkID, node overlay.NodeID) map[plan.ServicePort]bool {
	ports := map[plan.ServicePort]bool{}
	for id, s := range now.Services.All() {
		if s.Network != network || !s.Ingress() {
			continue
		}
		earlier := before.Services.At(id)
		if !maps.Equal(earlier.Selector, s.Selector) || !earlier.IngressOn(before.Nodes[node].Name) {
			continue
		}

		earlierPorts := earlier.Follow()
		for _, p := range s.Follow() {
			if p.Mode != overlay.PublishLocal && slices.Contains(earlierPorts, p) {
				ports[plan.ServicePort{Service: id, Publish: p}] = true
			}
		}
	}
	return ports
}

// MissingRecords returns a line for each node whose endpoints this node has stopped waiting for.
func (a *Agent) MissingRecords(ctx context.Context) (all []problem.Problem) {
	networks := map[overlay.NodeID][]string{}
	_ = a.do(ctx, func(st *state) {
		nodes := st.nodes()
		for _, n := range st.networks {
			for id := range n.fetch.missing {
				if !n.fetch.isAwaited() && st.lacksRecords(n, id, nodes) && len(n.leasedTo(id)) > 0 {
					networks[id] = append(networks[id], n.def.Name)
				}
			}
		}
	})

	for id, names := range networks {
		slices.Sort(names)
		node := a.Cluster.State().NodeName(id)
		all = append(all, problem.New(problem.EndpointsUnknown, problem.Node(node),
			"the endpoints of node %s are unknown in %s, so DNS, proxy routes and Prometheus targets on this node omit them",
			node, overlay.Several(names)).
			Fix("start its daemon, or run `heddle node rm %s` if it is gone", node))
	}
	return sortProblems(all)
}
