package agent

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/conflicts"
	"github.com/heddle-net/heddle/overlay/agent/ports"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/plan"
)

// planner holds what the loop carries from one plan to the next.
type planner struct {
	latest    planVersion
	builder   plan.Planner
	table     *zone.Table
	keys      conflicts.Keys
	conflicts *conflicts.Report // found in the latest view
	listening ports.Listening
	host      hostAddrs
	published servicePorts // the ports that listening covers
}

// planVersion is the latest revision of the peers' records that was planned, and its datapath
// generation.
type planVersion struct{ gen, revision uint64 }

// replan recomputes the desired kernel state and the DNS table. It returns the datapath generation.
func (st *state) replan() uint64 {
	revision := st.Peers.Revision() // read first, so that the view is at least as new
	v := st.view()
	v.Listening = st.hostListeners() // after the view, so that it covers the view's services
	v.Tunnels.Loopback = st.natEndpoints(v)
	v.HostAddrs = st.hostAddrs()
	gen := st.Datapath.Set(st.planner.builder.Build(v))
	st.replanned.send()
	st.updateNames(v)
	if revision > st.planner.latest.revision {
		st.planner.latest = planVersion{gen, revision}
		st.planChanged.Send()
	}
	return gen
}

// confirmApplied reports to peers which revision of their records is programmed into the kernel.
func (a *Agent) confirmApplied(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.planChanged:
		}
		var p planVersion
		if a.do(ctx, func(st *state) { p = st.planner.latest }) != nil {
			return
		}
		// Errors in individual objects are reported to their owners; all other objects exist.
		_ = a.Datapath.Wait(ctx, p.gen)
		if ctx.Err() == nil {
			a.Peers.Applied(p.revision)
		}
	}
}

// view returns the input for plan.Build.
func (st *state) view() plan.View {
	f, before := st.Cluster.State(), st.planner.conflicts
	st.planner.conflicts = conflicts.NewReport(st.Self, f)
	v := plan.View{
		Self: st.Self, DataPathPort: f.Params.DataPathPort, Underlay: st.Underlay,
		Tunnels: st.Tunnels.Tunnels(), Devices: st.Devices,
		Nodes:    st.planner.keys.Resolve(st.planner.conflicts, st.Peers.Nodes()),
		Numbers:  make(map[overlay.NodeID]uint32, len(f.Nodes)),
		Networks: map[overlay.NetworkID]plan.Network{},
	}
	v.TransitSubnet = f.Params.ActiveTransitSubnet(v.Nodes)
	for id, node := range f.Nodes {
		v.Numbers[id] = node.Number
	}
	v.Local = make([]plan.Endpoint, 0, len(st.endpoints))
	local := make(map[overlay.NetworkID][]*endpoint, len(st.networks))
	for _, e := range st.endpoints {
		if e.state != overlay.EndpointLost && !st.isTornDown(st.network(e.Network)) {
			planned := e.planned()
			planned.Tags, planned.AttachedTags = st.effectiveTags(e, st.network(e.Network)), e.Tags
			v.Local = append(v.Local, planned)
			local[e.Network] = append(local[e.Network], e)
		}
	}
	routers, ingress := plan.ReservedMACs(v.Nodes), ingressNetworks(f)
	for id, n := range st.networks {
		linger := (time.Now().Before(n.lingerUntil) ||
			(ingress[id] || mayBeGateway(f, id, st.Self)) && n.carriesIngress(st.Self)) &&
			!st.isTornDown(n)
		if n.def.ID != "" && (len(local[id]) > 0 || linger) {
			next := st.planNetwork(n, local[id], v, routers)
			next.Linger, next.EgressIPs = linger, egressIPs(f, id, v.Nodes)
			v.Networks[id] = next
		}
	}
	for node, line := range st.planner.conflicts.NewSince(before) {
		st.Log.Warn("node claims a MAC address or WireGuard key that is already in use",
			"node", node, "dispute", line)
	}
	return v
}

// planNetwork returns one network's part of the view.
func (st *state) planNetwork(
	n *network, local []*endpoint, v plan.View, routers map[overlay.MAC]string,
) plan.Network {
	remote := st.remoteEndpoints(n)
	claims := remote.claims
	next := plan.Network{
		Network: n.def, Remote: claims, Partial: remote.partial, Unsettled: n.isUnsettled(),
	}
	next.Participants, next.Excluded = st.splitParticipants(n, withOwners(n.participants(), claims))
	if n.def.Driver == overlay.DriverOverlay {
		next.Remote = n.macs.Resolve(st.planner.conflicts, n.def, claims, routers)
	}
	next.MTU = n.mtu.Update(plan.MTU(next, v), time.Now())
	next.Services = st.findBackends(n, local, next.Remote)
	next.VIPs = n.services.vips(next.Services, remote.unknown)
	n.services.affine = n.services.affine.Update(next.Services, v.Local, remote.unknown)
	next.AffinityVIPs = n.services.affine
	return next
}

// remoteClaims returns the claims that count under the network's policy, or nil if the network does
// not span nodes. They may be incomplete, so use remoteEndpoints to decide what to remove.
func (st *state) remoteClaims(n *network) []*overlay.Claim {
	if !n.def.SpansNodes() || !st.isAdmitted(n.def) {
		return nil
	}
	return n.claims.Apply(n.def.Policy, st.Cluster.State().Nodes, st.Peers.Claims(n.def.ID))
}

// withOwners adds the owners of claims to the participants, because a claim and its lease may
// arrive before the cluster state that lists the lease.
func withOwners(participants []overlay.NodeID, claims []*overlay.Claim) []overlay.NodeID {
	known := map[overlay.NodeID]bool{}
	for _, id := range participants {
		known[id] = true
	}
	last := overlay.NodeID("")
	for _, c := range claims {
		if c.Record.Owner != last {
			last = c.Record.Owner
			known[last] = true
		}
	}
	return slices.Sorted(maps.Keys(known))
}

// Conflicts returns a line for each node that claims MAC addresses (per network) or WireGuard keys
// already in use, for each local address that is no longer in this node's lease, and for each
// workload that a policy no longer allows on this node.
func (a *Agent) Conflicts(ctx context.Context) (lines []string) {
	_ = a.do(ctx, func(st *state) {
		lines = slices.Concat(st.planner.conflicts.Lines(), st.unleasedWarnings(), st.accessWarnings())
	})
	return lines
}

// remoteVM returns another node's record of the named virtual machine, or nil.
func (st *state) remoteVM(n *network, name string) *overlay.Record {
	for _, claim := range st.remoteClaims(n) {
		if r := &claim.Record; r.VM && r.Workload == name && r.Owner != st.Self {
			return r
		}
	}
	return nil
}
