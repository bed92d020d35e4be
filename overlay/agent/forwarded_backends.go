package agent

import (
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/claims"
	"github.com/heddle-net/heddle/overlay/services"
)

// backendFilter reduces a network's claims to the backends of some services. It examines only the
// claims that have changed, unless the services have too. The zero value is ready to use.
type backendFilter struct {
	index    *services.Index // of the services in the last call
	backends claims.Filter
}

// next returns the claims of the services' backends, whatever their health.
func (f *backendFilter) next(in services.Input, all []*overlay.Claim) []*overlay.Claim {
	if f.index != in.Index {
		*f = backendFilter{index: in.Index}
	}
	return f.backends.Where(all, func(c *overlay.Claim) bool { return in.HasBackend(&c.Record) })
}

// plannedClaims returns the claims that this node programs into the kernel. If it only forwards the
// network's ingress ports, it exchanges packets with nothing but their backends (decision 94).
func (st *state) plannedClaims(n *network, cluster *overlay.ClusterState) []*overlay.Claim {
	all := st.remoteClaims(n)
	if !n.ingressOnly {
		n.ingressBackends = backendFilter{}
		return all
	}

	n.services.update(cluster, n.def.ID, n.ingressOnly)
	return n.ingressBackends.next(n.services.input, all)
}

// unfiltered returns a stand-in for a network that is planned only for its ingress ports. A query for the
// whole network uses it, so that the plan's state stays as it is.
func (n *network) unfiltered() *network {
	return &network{def: n.def, fetch: n.fetch}
}

// allServices returns a network's services with their backends, including those that this node does not plan.
func (st *state) allServices(n *network) []*services.Service {
	if !n.ingressOnly {
		return n.services.current
	}
	n = n.unfiltered()
	return st.findBackends(n, st.Cluster.State(), nil, st.remoteClaims(n))
}

// resetTime is how long a network stays at least after the pass that has removed a port, for the resets in transit.
const resetTime = 2 * time.Second

// lingerForResets keeps the way to the backends open if a node that only forwards has lost one of its services,
// until the datapath has removed the ports and their connections have been reset.
func (st *state) lingerForResets(n *network, cluster *overlay.ClusterState) {
	if n.forwardedIn == nil || !losesIngress(n.forwardedIn, cluster, n.def.ID, st.Self) {
		return
	}

	n.ingressOnly, n.forwardedIn = false, nil
	n.resetWaits++
	st.spawn(func(a *Agent) {
		_ = a.WaitApplied(a.runCtx) // failed objects are reported to their owners
		sleep(a.runCtx, resetTime)
		if a.StandIn != nil {
			a.StandIn.AwaitSevered()
		}
		_ = a.do(a.runCtx, func(st *state) {
			n.resetWaits--
			st.applyClusterState()
			st.replan()
		})
	})
}

// losesIngress reports whether a service of a network has an ingress port on a node only in the first state.
func losesIngress(before, now *overlay.ClusterState, network overlay.NetworkID, node overlay.NodeID) bool {
	if before == now {
		return false
	}
	for id, s := range before.Services.All() {
		if s.Network == network && s.IngressOn(before.Nodes[node].Name) && !now.Services.At(id).IngressOn(now.Nodes[node].Name) {
			return true
		}
	}
	return false
}

// staysForResets reports whether a node keeps a network although the managers have ended its part in it. It
// does not if it needs a new lease.
func (st *state) staysForResets(n *network, cluster *overlay.ClusterState) bool {
	id := n.def.ID
	return n.resetWaits > 0 && !st.nodes().hasIngress[id] && !mayBeGateway(cluster, id, st.Self)
}
