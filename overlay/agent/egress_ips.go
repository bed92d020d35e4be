package agent

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// egressIPs returns a network's egress IPs with their current gateways.
func egressIPs(
	cluster *overlay.ClusterState, id overlay.NetworkID, nodes map[overlay.NodeID]overlay.NodeRecord,
) (all []plan.EgressIP) {
	recordOf := func(node overlay.NodeID) (overlay.NodeRecord, bool) {
		r, ok := nodes[node]
		return r, ok
	}

	for _, egress := range cluster.EgressIPs {
		if egress.Network != id {
			continue
		}
		gateway4 := cluster.Gateway(egress, true, recordOf)
		gateway6 := cluster.Gateway(egress, false, recordOf)
		all = append(all, plan.EgressIP{EgressIP: egress, Gateways: [2]overlay.NodeID{gateway4, gateway6}})
	}
	return all
}

// mayBeGateway reports whether the node is a candidate for the gateway of an egress IP in the
// network. It then participates even without workloads, so that it can take over at once.
func mayBeGateway(cluster *overlay.ClusterState, id overlay.NetworkID, node overlay.NodeID) bool {
	return slices.ContainsFunc(cluster.EgressIPs, func(egress overlay.EgressIP) bool {
		return egress.Network == id && cluster.MayBeGateway(egress, node)
	})
}
