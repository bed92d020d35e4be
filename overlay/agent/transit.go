package agent

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// A node participates in a network without having workloads in it if it forwards the network's traffic:
// for an ingress port, or as the gateway of an egress IP.

const maxEnterBackoff = 10 * time.Second // between attempts to enter a network

// enterTransitNetworks makes the node a participant of every network whose traffic it has to
// forward: those with an ingress port on it, and those with an egress IP that it may be the gateway of.
func (st *state) enterTransitNetworks() {
	cluster := st.Cluster.State()
	self := cluster.Nodes[st.Self].Name
	for _, service := range cluster.Services.All() {
		if !service.IngressOn(self) {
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
	return ingressNetworks(cluster, st.Self)[id] || mayBeGateway(cluster, id, st.Self)
}

// kernelSupports reports whether this node's kernel has the address families that a network needs.
func (st *state) kernelSupports(def overlay.Network) bool {
	return !st.NoIPv6 || !plan.NeedsIPv6(def.NetworkSpec)
}

// carriesIngress reports whether the network's ingress services, if any, need it on this node.
func (n *network) carriesIngress(self overlay.NodeID) bool {
	return n.isParticipant(self) && !n.def.Internal && !n.excluded
}

// ingressNetworks returns the networks in which a service has an ingress port on a node.
func ingressNetworks(cluster *overlay.ClusterState, node overlay.NodeID) map[overlay.NetworkID]bool {
	all, name := map[overlay.NetworkID]bool{}, cluster.Nodes[node].Name
	for _, s := range cluster.Services.All() {
		if s.IngressOn(name) {
			all[s.Network] = true
		}
	}
	return all
}

// listedPorts returns the ingress ports of the services that have a node on their list, in a stable order.
func listedPorts(cluster *overlay.ClusterState, node overlay.NodeID) (ports []overlay.Publish) {
	name := cluster.Nodes[node].Name
	for _, s := range cluster.Services.All() {
		if def := cluster.Networks.At(s.Network); slices.Contains(s.IngressNodes, name) && !def.Internal {
			ports = append(ports, s.IngressPorts()...)
		}
	}
	slices.SortFunc(ports, func(a, b overlay.Publish) int {
		return cmp.Or(cmp.Compare(a.Proto, b.Proto), cmp.Compare(a.Port, b.Port), a.Addr.Compare(b.Addr))
	})
	return ports
}
