package agent

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// egressIPs returns a network's egress IPs with their current gateways.
func egressIPs(f *overlay.ClusterState, id overlay.NetworkID, nodes map[overlay.NodeID]overlay.NodeRecord) (all []plan.EgressIP) {
	record := func(id overlay.NodeID) (overlay.NodeRecord, bool) {
		r, known := nodes[id]
		return r, known
	}
	for _, e := range f.EgressIPs {
		if e.Network == id {
			all = append(all, plan.EgressIP{
				EgressIP: e, Gateways: [2]overlay.NodeID{f.Gateway(e, true, record), f.Gateway(e, false, record)},
			})
		}
	}
	return all
}

// mayBeGateway reports whether the node is a candidate for the gateway of an egress IP in the
// network. It then participates even without workloads, so that it can take over at once.
func mayBeGateway(f *overlay.ClusterState, id overlay.NetworkID, node overlay.NodeID) bool {
	return slices.ContainsFunc(f.EgressIPs, func(e overlay.EgressIP) bool {
		return e.Network == id && f.MayBeGateway(e, node)
	})
}

// forwardsFor reports whether an ingress service or an egress IP needs this node in a network.
func (st *state) forwardsFor(id overlay.NetworkID) bool {
	f := st.Cluster.State()
	return hasIngressService(f, id) || mayBeGateway(f, id, st.Self)
}
