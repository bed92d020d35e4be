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

// planner makes from what the node knows what it wants of the kernel, and the names that it
// answers.
type planner struct {
	planned   planned
	table     *zone.Table
	keys      conflicts.Keys
	disputes  *conflicts.Report // of the newest view
	listening ports.Listening
}

// planned is the newest revision of the peers' records that was planned from.
type planned struct{ gen, revision uint64 }

// replan makes the wanted kernel state from what the node knows.
func (st *state) replan() uint64 {
	revision := st.Peers.Revision() // before the view is read, which may be newer
	v := st.planner.view(st)
	gen := st.Datapath.Set(plan.Build(v))
	st.planner.updateNames(st, v)
	if revision > st.planner.planned.revision {
		st.planner.planned = planned{gen, revision}
		st.plans.Send()
	}
	return gen
}

// confirmApplied tells peers what of theirs the kernel has.
func (a *Agent) confirmApplied(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.plans:
		}
		var p planned
		if a.do(ctx, func(st *state) { p = st.planner.planned }) != nil {
			return
		}
		// An object that can't be made is its owner's trouble: what can be made stands.
		_ = a.Datapath.Wait(ctx, p.gen)
		if ctx.Err() == nil {
			a.Peers.Applied(p.revision)
		}
	}
}

// view gathers what a plan needs.
func (p *planner) view(st *state) plan.View {
	f, before := st.Facts.Facts(), p.disputes
	p.disputes = conflicts.NewReport(st.Self, f)
	v := plan.View{
		Self: st.Self, DataPathPort: f.Params.DataPathPort, Underlay: st.Underlay,
		Tunnels:  st.Tunnels.Tunnels(),
		Nodes:    p.keys.Undisputed(p.disputes, st.Peers.Nodes()),
		Numbers:  make(map[overlay.NodeID]uint32, len(f.Nodes)),
		Networks: map[overlay.NetworkID]plan.Network{}, Listening: p.listening.Ports(),
	}
	v.TransitSubnet = f.Params.ActiveTransitSubnet(v.Nodes)
	for id, node := range f.Nodes {
		v.Numbers[id] = node.Number
	}
	busy := map[overlay.NetworkID]bool{}
	for _, e := range st.endpoints {
		if e.state != overlay.EndpointLost && !st.isTornDown(st.network(e.Network)) {
			v.Local = append(v.Local, e.planned())
			busy[e.Network] = true
		}
	}
	routers := plan.Routers(v.Nodes)
	for id, n := range st.networks {
		linger := (time.Now().Before(n.linger) || n.carriesIngress(f, st.Self)) && !st.isTornDown(n)
		if n.def.ID != "" && (busy[id] || linger) {
			next := p.network(st, n, v, routers)
			next.Linger = linger
			v.Networks[id] = next
		}
	}
	for node, line := range p.disputes.New(before) {
		st.Log.Warn("a node says that it has what another had first", "node", node, "dispute", line)
	}
	return v
}

// network is what a plan needs of a network.
func (p *planner) network(
	st *state, n *network, v plan.View, routers map[overlay.MAC]string,
) plan.Network {
	claims := remoteClaims(st.Peers, n)
	next := plan.Network{
		Network: n.def, Participants: withOwners(n.participants(), claims), Remote: claims,
		Partial: !n.synced, Unsettled: n.isUnsettled(),
	}
	if n.def.Driver == overlay.DriverOverlay {
		next.Remote = n.macs.Undisputed(p.disputes, n.def, claims, routers)
	}
	next.MTU = n.mtu.Follow(plan.MTU(next, v), time.Now())
	next.Services = p.findBackends(st, n, next.Remote)
	next.VIPs = n.services.follow(next.Services)
	n.services.affine = n.services.affine.Follow(next.Services, v.Local)
	next.Affine = n.services.affine
	return next
}

// remoteClaims are the endpoints in a network that workloads here may reach on other nodes.
func remoteClaims(p Peers, n *network) []*overlay.Claim {
	if !n.def.SpansNodes() {
		return nil
	}
	return p.Claims(n.def.ID)
}

// withOwners adds the owners of claims to the participants: the lease that came with a claim may be
// here before the facts that tell of it.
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

// Disputes has a line for each node that says it has MACs or WireGuard keys which another had
// first, by network, and for each workload here whose address is another node's.
func (a *Agent) Disputes(ctx context.Context) (lines []string) {
	_ = a.do(ctx, func(st *state) {
		lines = append(st.planner.disputes.Lines(), unleasedLines(st)...)
	})
	return lines
}

// remoteHolderOfMAC is who else has the MAC of a request: a workload of another node, or heddle; ""
// where nobody has.
func (n *network) remoteHolderOfMAC(c *common, mac overlay.MAC) string {
	if mac.IsZero() {
		return ""
	}
	for _, claim := range remoteClaims(c.Peers, n) {
		if claim.Record.MAC == mac && claim.Record.Owner != c.Self {
			return claim.Record.Workload + " on " + c.Facts.Facts().NodeName(claim.Record.Owner)
		}
	}
	return plan.Routers(c.Peers.Nodes())[mac]
}
