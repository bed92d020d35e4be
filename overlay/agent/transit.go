package agent

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// A node participates in a network without having workloads in it if it forwards the network's traffic:
// for an ingress port, or as the gateway of an egress IP.

const maxEnterBackoff = 10 * time.Second // between attempts to enter a network

// enterTransitNetworks makes the node a participant of every network whose traffic it has to
// forward: those with an ingress service, and those with an egress IP that it may be the gateway of.
func (st *state) enterTransitNetworks() {
	cluster := st.Cluster.State()
	for _, service := range cluster.Services.All() {
		if !service.Ingress() {
			continue
		}
		if def, ok := cluster.Networks.Get(service.Network); ok {
			st.enterTransitNetwork(cluster, def)
		}
	}

	for _, egress := range cluster.EgressIPs {
		if !cluster.MayBeGateway(egress, st.Self) {
			continue
		}
		if def, ok := cluster.Network(egress.Network); ok {
			st.enterTransitNetwork(cluster, def)
		}
	}
}

// enterTransitNetwork requests a lease in the background, unless the node has one or may not have one.
func (st *state) enterTransitNetwork(cluster *overlay.ClusterState, def overlay.Network) {
	if def.Internal || st.removed || !st.isAdmitted(def) || !st.kernelSupports(def) {
		return
	}
	plainVXLAN := def.Driver == overlay.DriverOverlay && !def.Encrypted
	if plainVXLAN && cluster.Nodes[st.Self].NATed() { // the managers would refuse
		return
	}

	n := st.network(def.ID)
	if n.isParticipant(st.Self) || n.entering {
		return
	}
	n.entering = true
	st.spawn(func(a *Agent) { a.leases.enterTransit(a.runCtx, def.ID, def.Name, n) })
}

// enterTransit retries entering a network until it succeeds, or no ingress service or egress IP
// needs it.
func (l *leaseClient) enterTransit(
	ctx context.Context, id overlay.NetworkID, name string, n *network,
) {
	backoff := minSyncBackoff
	warned := false
	for {
		grant, err := l.Control.Enter(ctx, id)
		if err != nil && ctx.Err() == nil {
			lasting.WarnIf(!warned, l.Log, backoff, "failed to enter the network of an ingress service or egress IP; retrying",
				"network", name, "err", err)
			warned = true
		}

		done := false
		stopErr := l.do(ctx, func(st *state) {
			if st.networks[id] != n { // the network was removed
				done = true
				return
			}
			if err == nil {
				st.updateNetwork(grant)
			}

			def, _ := st.Cluster.State().Network(id)
			done = err == nil || !st.forwardsFor(id) || !st.isAdmitted(def)
			if done {
				n.entering = false
				st.applyClusterState()
				st.replan()
			}
		})
		if stopErr != nil || done {
			return
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(backoff):
		}
		backoff = min(2*backoff, maxEnterBackoff)
	}
}

// forwardsFor reports whether an ingress service or an egress IP needs this node in a network.
func (st *state) forwardsFor(id overlay.NetworkID) bool {
	cluster := st.Cluster.State()
	return hasIngressService(cluster, id) || mayBeGateway(cluster, id, st.Self)
}

// kernelSupports reports whether this node's kernel has the address families that a network needs.
func (st *state) kernelSupports(def overlay.Network) bool {
	return !st.NoIPv6 || !plan.NeedsIPv6(def.NetworkSpec)
}

// carriesIngress reports whether the network's ingress services, if any, need it on this node.
func (n *network) carriesIngress(self overlay.NodeID) bool {
	return n.isParticipant(self) && !n.def.Internal && !n.excluded
}

// ingressNetworks returns the networks in which a service has an ingress port.
func ingressNetworks(cluster *overlay.ClusterState) map[overlay.NetworkID]bool {
	all := map[overlay.NetworkID]bool{}
	for _, s := range cluster.Services.All() {
		if s.Ingress() {
			all[s.Network] = true
		}
	}
	return all
}

// hasIngressService reports whether a service in the network has an ingress port.
func hasIngressService(cluster *overlay.ClusterState, id overlay.NetworkID) bool {
	for _, s := range cluster.Services.All() {
		if s.Network == id && s.Ingress() {
			return true
		}
	}
	return false
}
