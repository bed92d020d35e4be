//go:build linux

package trace

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// fromClient traces from an external client to a published port, on to a backend, and back. Probes
// cannot be sent as the client, so the nodes only inspect the path, and the ingress node connects
// to the backends.
func (t Tracer) fromClient(ctx context.Context, w path, all []overlay.Endpoint) tracing.Trace {
	out := tracing.Trace{
		From: tracing.End{Name: w.client.String(), Addr: w.client}, To: w.to, Port: w.port,
	}
	if w.node.ID == "" { // a floating IP that no node accepts
		out.There, out.Back = unprobed(nil), unprobed(nil)
		return out
	}
	q := tracing.EndRequest{Published: w.external, Own: w.port, Client: w.client}
	ingress := <-t.queryEnd(ctx, w.node.ID, w.node.Name, q)
	forward, back := stagesOf(ingress, ingress.In), ingress.Out
	if ingress.Policy != nil {
		forward = append(forward, *ingress.Policy)
	}
	for _, e := range all {
		if led := ingress.Led; e.NetworkID == led.Network && address(e, w.ipv6) == led.To {
			q.Endpoint, q.Client, q.Caller = e.ID, led.From, w.node.ID
			q.Unreachable = slices.ContainsFunc(ingress.In, func(s tracing.Stage) bool { return s.Name == backendStage && isProblem(s) })
			dst := <-t.queryEnd(ctx, e.Node, e.NodeName, q)
			forward, back = append(forward, stagesOf(dst, dst.In)...), append(dst.Out, back...)
			out.Network = e.NetworkName
		}
	}
	out.There, out.Back = unprobed(forward), unprobed(back)
	blameTunnelFirewall(&out.There)
	blameTunnelFirewall(&out.Back)
	return out
}

// blameTunnelFirewall makes a rule that drops overlay traffic the path's fault, because it explains
// why the backend does not respond.
func blameTunnelFirewall(w *tracing.Way) {
	i := slices.IndexFunc(w.Stages, func(s tracing.Stage) bool { return s.Name == hostFirewall && isProblem(s) })
	if i >= 0 && w.Fault.Name == backendStage {
		w.Fault = &w.Stages[i]
	}
}

// tunnelFirewall returns the stage that names the rule, if any, that drops a network's traffic from
// other nodes.
func (n Node) tunnelFirewall(id overlay.NetworkID) tracing.Stage {
	r := EndState{Node: n.Name}
	if z := n.Zones[id]; z != nil {
		r.Encrypted = z.Encrypted
	}
	if link, _, err := n.Kernel.LinkMTU(n.DataPath); err == nil {
		r.FirewallProblems, r.FirewallErr = n.tunnelFirewallProblems(link, r.Encrypted)
	}
	return r.hostFirewall()
}

// unprobed builds a path from stages that were inspected but not probed.
func unprobed(stages []tracing.Stage) tracing.Way {
	if len(stages) == 0 {
		return tracing.Way{Answer: "unknown"}
	}
	w := tracing.Way{Answer: "no problem found by inspection", Stages: stages}
	if i := slices.IndexFunc(stages, func(s tracing.Stage) bool {
		return s.Verdict != overlay.Good && s.Name != tracing.GuestStage
	}); i >= 0 {
		w.Answer, w.Fault = "problem found", &stages[i]
	}
	return w
}

// onIngressNode returns the stages of an external client's path on the ingress node.
func (n Node) onIngressNode(
	ctx context.Context, q tracing.EndRequest, p Published, all []datapath.PublishedPorts,
) (out tracing.EndReply) {
	r := EndState{Node: n.Name, Remote: Workload{Addr: q.Client}}
	r.HostRoute, _ = hostinfo.Tracer{Host: n.Kernel.Host}.LookupRoute(datapath.NS{}, q.Client)
	r.FirewallProblems, _ = n.Kernel.FirewallProblems(plan.Egress())
	out.In = []tracing.Stage{n.reversePath(r, q.Published)}
	out.Out = []tracing.Stage{r.hostRoute("")}
	if len(p.To) == 0 {
		out.In = append(out.In, p.stages()...)
		return out
	}
	// Prefer tracing a backend that fails.
	b := p.To[max(0, slices.IndexFunc(p.To, func(b Backend) bool { return b.Err != nil }))]
	out.In = append(out.In, r.forwarding(), r.allowFrom(b.allow),
		n.namespaceStage(ctx, "network", "rules and routes to the backends", b.Within))
	out.In = append(out.In, p.stages()...)
	e := portsIn(all, b.Within)
	out.Led = tracing.Led{Network: overlay.NetworkID(e.Owner), From: q.Client, To: b.At.Addr()}
	out.Policy = n.policyStage(out.Led.Network, q.Client, b.At.Addr(), overlay.ProtoPort{Proto: q.Own.Proto, Port: b.At.Port()})
	if z := n.Zones[out.Led.Network]; b.Err != nil && z != nil && isRemote(z, b.At.Addr(), n.Agent.Self) {
		out.Out = append([]tracing.Stage{n.tunnelFirewall(out.Led.Network)}, out.Out...)
	}
	want := n.Reconciler.Wanted()
	inside := slices.ContainsFunc(want.Egress.Subnets.All(),
		func(p netip.Prefix) bool { return p.Contains(q.Client) })
	if inside { // the host masquerades it with its uplink address
		out.Led.From = b.uplink.Prev()
	}
	if inside || b.snat || !slices.ContainsFunc(want.Routes, func(r datapath.Route) bool {
		return r.NS == e.NS && r.Link == plan.DeviceName && r.Prefix.Addr() == out.Led.To
	}) {
		out.Led.From = sourceAfterSNAT(e.Services, out.Led.To, out.Led.From)
	}
	return out
}

// reversePath checks that rp_filter accepts the client's packets to the host address at.
func (n Node) reversePath(r EndState, at netip.Addr) tracing.Stage {
	s := r.stage("rp_filter", fmt.Sprintf("packets from %s are accepted", r.Remote.Addr))
	link, err := n.Kernel.LinkWith(at)
	if link == "lo" && n.Floating != nil { // a floating IP's packets arrive on another interface
		link = cmp.Or(n.Floating.Link(at), link)
	}
	if err != nil || !at.Is4() || slices.Contains([]string{"", "lo", link}, r.HostRoute.Link) {
		return s
	}
	all, own := "net/ipv4/conf/all/rp_filter", "net/ipv4/conf/"+link+"/rp_filter"
	if is, _ := n.Kernel.Settings(datapath.NS{}, all, own); max(is[all], is[own]) == "1" {
		s.Found = fmt.Sprintf("strict on %s, but replies are routed through %s: the client's packets on %[1]s are dropped", link, r.HostRoute.Link)
		s.Verdict, s.Mend = overlay.Problem, "sysctl -w "+own+"=2"
	}
	return s
}

func (r EndState) allowFrom(a datapath.AllowFrom) tracing.Stage {
	s := r.stage("allow-from", fmt.Sprintf("%s is allowed", r.Remote.Addr))
	if len(a.From) == 0 || r.HostRoute.Link == "lo" {
		return s
	}
	list := ""
	for _, p := range a.From {
		if list += p.String() + ","; p.Contains(r.Remote.Addr) {
			s.Found = "allowed by " + p.String()
			return s
		}
	}
	s.Found, s.Verdict = "not on the service's source allowlist", overlay.Problem
	s.Mend = fmt.Sprintf("heddle service update %.12s --allow-from %s%s", a.Service, list,
		r.Remote.Addr)
	return s
}

// namespaceStage returns a stage that compares a network's namespace and VXLAN device with the
// desired state.
func (n Node) namespaceStage(ctx context.Context, name, wanted string, ns datapath.NS) tracing.Stage {
	ctx, cancel := context.WithTimeout(ctx, compareTimeout)
	defer cancel()
	r, differs := EndState{Node: n.Name}, ""
	all, err := n.Reconciler.Plan(ctx)
	if err != nil {
		r.DiffErr = err.Error()
	}
	for _, d := range all {
		if d.Where == ns.String() || d.Where == ns.String()+"/"+plan.DeviceName {
			differs = d.Found + ": heddle would " + d.Do
		}
	}
	return r.object(name, wanted, differs)
}

// onBackendNode returns the stages of an external client's path on the backend's node.
func (n Node) onBackendNode(
	ctx context.Context, q tracing.EndRequest, all []datapath.PublishedPorts,
) (out tracing.EndReply) {
	r := EndState{Node: n.Name}
	seen := r.stage("client's address", "the backend sees the client's IP")
	eps, _ := n.Agent.Endpoints(ctx)
	i := slices.IndexFunc(eps, func(e overlay.Endpoint) bool { return e.ID == q.Endpoint })
	if i < 0 {
		seen.Found, seen.Verdict = "the backend no longer exists", overlay.Problem
		return tracing.EndReply{In: []tracing.Stage{seen}}
	}
	e := inspector{Node: n, endpoint: eps[i]}
	ports := portsIn(all, e.network())
	r.Remote.Addr = sourceAfterSNAT(ports.Workloads, address(e.endpoint, q.Client.Is6()), q.Client)
	seen.Found = fmt.Sprintf("%s sees %s", e.endpoint.Name, r.Remote.Addr)
	if r.Remote.Addr != q.Client {
		seen.Found += ", its gateway, because its default route is in another network"
	}
	r.Local = Workload{Name: e.endpoint.Name, Link: e.endpoint.Interface, Enter: doctor.Enter(e.endpoint.Namespace)}
	out.In = []tracing.Stage{seen}
	r.Local.State, _ = e.host().LinkState(e.linkNS(), r.Local.Link)
	if e.endpoint.VM {
		out.In, out.Out = append(out.In, r.tap(""), r.guest()), []tracing.Stage{r.guest()}
	} else if r.Local.State == "up" {
		r.Route, _ = e.host().LookupRoute(e.ns(), r.Remote.Addr)
		out.Out = append(out.Out, r.route())
	}
	if caller := n.Nodes[q.Caller]; q.Caller != n.Agent.Self {
		if q.Unreachable {
			out.In = append([]tracing.Stage{n.tunnelFirewall(e.endpoint.NetworkID)}, out.In...)
		}
		s := n.namespaceStage(ctx, "way back", "replies leave through "+caller.Name, e.network())
		if len(ports.Ingress.Nodes) == 0 {
			s.Found, s.Verdict = "this node does not know about the published port", overlay.Problem
			s.Mend = "heddle status   # on " + n.Name + ", to check its connection to the managers"
		}
		out.Out = append(out.Out, s)
	}
	return out
}

func isRemote(z *zone.Zone, a netip.Addr, self overlay.NodeID) bool {
	holder := z.Holder(a)
	return holder != nil && holder.Owner != self
}

func portsIn(all []datapath.PublishedPorts, ns datapath.NS) datapath.PublishedPorts {
	for _, e := range all {
		if e.NS == ns {
			return e
		}
	}
	return datapath.PublishedPorts{}
}

// sourceAfterSNAT returns the source address that a backend sees after SNAT.
func sourceAfterSNAT(p datapath.PortForwards, backend, from netip.Addr) netip.Addr {
	for _, s := range p.Sources {
		if s.Backend == backend {
			return s.Source
		}
	}
	return from
}
