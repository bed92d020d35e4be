//go:build linux

package trace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/internal/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Node holds the components of a running daemon that a trace inspects.
type Node struct {
	Name       string
	Kernel     *kernel.Kernel
	Reconciler *reconcile.Loop
	FastPath   fastpath.Status
	Agent      *agent.Agent
	Policies   Policies
	Zones      map[overlay.NetworkID]*zone.Zone // the networks of local workloads

	// The remaining fields are unset if the node is not in a cluster.
	Nodes    map[overlay.NodeID]overlay.Node
	Caller   *overlay.Node // the worker that sent the request, or nil
	Transit  netip.Prefix  // holds the nodes' IPv4 transit addresses
	Floating FloatingIPs
	Claims   func(overlay.NetworkID) []*overlay.Claim
	DataPath netip.Addr // this node's data-path address
	Ports    []uint16   // the UDP ports on which overlay traffic arrives
}

// probeTimeout bounds sending and capturing probes. It allows for one TCP retransmission, which
// comes after a second.
const probeTimeout = 1500 * time.Millisecond

// compareTimeout bounds the wait for the reconciler, which may be busy repairing what another
// process keeps changing.
const compareTimeout = 2500 * time.Millisecond

// gracePeriod is how long to keep waiting for the other end's probe once ours has a reply, which
// already proves that both directions work.
const gracePeriod = 300 * time.Millisecond

// End inspects this node's end of a path while both ends send probes, and returns its stages.
func (n Node) End(ctx context.Context, q tracing.EndRequest) (out tracing.EndReply, err error) {
	if q.Floating.IsValid() && n.Floating != nil {
		return tracing.EndReply{Floating: n.Floating.Role(q.Floating)}, nil
	}
	if len(q.Expect) > 0 {
		return out, n.expect(q.Expect)
	}
	if q.Published.IsValid() {
		return n.published(ctx, q), nil
	}
	eps, err := n.Agent.Endpoints(ctx)
	if err != nil {
		return out, err
	}
	i := slices.IndexFunc(eps, func(e overlay.Endpoint) bool { return e.ID == cmp.Or(q.Backend, q.Endpoint) })
	if i < 0 {
		return out, overlay.Errorf(overlay.NotFound, "the workload no longer exists on %s", n.Name)
	}
	if q.Backend != "" {
		return tracing.EndReply{Answer: n.connectFromGateway(ctx, eps[i], q.Own.Port)}, nil
	}
	if eps[i].Device != nil {
		return out, overlay.Errorf(overlay.Unsupported, "cannot trace %s, which is a device; check its latest handshake with `heddle device ls` on %s", eps[i].Name, n.Name)
	}
	r := EndState{Node: n.Name, Network: eps[i].NetworkName, Port: q.Own}
	r.Local = Workload{
		Name: eps[i].Name, Addr: address(eps[i], q.Six), Link: eps[i].Interface,
		Enter: doctor.Enter(eps[i].Namespace), MAC: datapath.MAC(eps[i].MAC), VM: eps[i].VM,
	}
	if z := n.Zones[eps[i].NetworkID]; z != nil {
		r.Internal = z.Internal
		for _, s := range z.Subnets {
			r.Subnets = append(r.Subnets, s.Prefix)
		}
	}
	r.Service = q.Service
	if q.Outside.IsValid() {
		r.Outside, r.Remote.Addr = true, q.Outside
	} else {
		r.Remote, r.Peer = n.other(eps, eps[i].NetworkID, q)
	}
	if !r.Remote.Addr.IsValid() {
		return tracing.EndReply{Out: []tracing.Stage{missingRecordStage(r, q.Other)}}, nil
	}
	e := inspector{n, eps[i], q, &r}
	return e.inspect(ctx), nil
}

// other returns the other end and the name of its node, as far as this node knows them.
func (n Node) other(
	eps []overlay.Endpoint, in overlay.NetworkID, q tracing.EndRequest,
) (w Workload, node string) {
	for _, e := range eps {
		if e.ID == q.Other {
			return Workload{Name: e.Name, Addr: address(e, q.Six), MAC: datapath.MAC(e.MAC)}, n.Name
		}
	}
	if n.Claims == nil {
		return w, ""
	}
	for _, c := range n.Claims(in) {
		if c.Record.Endpoint != q.Other || c.Record.Deleted {
			continue
		}
		w = Workload{Name: c.Record.Workload, MAC: datapath.MAC(c.Record.MAC)}
		for _, ip := range c.Record.IPs {
			if ip.Is6() == q.Six {
				w.Addr = ip
			}
		}
		return w, n.Nodes[c.Record.Owner].Name
	}
	return w, ""
}

// inspector collects the Reading for one end of a path.
type inspector struct {
	Node
	endpoint overlay.Endpoint
	q        tracing.EndRequest
	r        *EndState
}

func (e inspector) host() hostinfo.Tracer { return hostinfo.Tracer{Host: e.Kernel.Host} }

func (e inspector) ns() datapath.NS { return datapath.NS{Path: e.endpoint.Namespace} }

// network returns the namespace of the endpoint's network.
func (e inspector) network() datapath.NS {
	return namespaceOf(e.endpoint.NetworkID)
}

func namespaceOf(id overlay.NetworkID) datapath.NS {
	return datapath.Namespace{Name: overlay.Network{ID: id}.NamespaceName()}.NS()
}

// inspect runs all probes and lookups concurrently, and returns the stages.
func (e inspector) inspect(ctx context.Context) (out tracing.EndReply) {
	r := e.r
	e.underlay()
	r.Limits = e.limits()
	if path, isOverlay := e.FastPath.Networks[e.network()]; isOverlay {
		r.FastPath = &path
	}
	if !r.isLoopback() {
		out.Policy = e.policyStage(e.endpoint.NetworkID, r.Local.Addr, r.Remote.Addr, e.q.Port)
	}

	var wg sync.WaitGroup
	wg.Go(func() { e.probe(ctx, &out) })
	// If this end's ping is denied and a datagram gets no reply, nothing else tests the return path.
	if e.q.Own.Proto == "udp" && out.Policy != nil && isProblem(*out.Policy) {
		wg.Go(func() { out.Tunnel = e.pingOtherGateway(ctx) })
	}
	wg.Go(func() { e.compare(ctx) })
	wg.Go(func() { r.Local.State, _ = e.host().LinkState(e.linkNS(), r.Local.Link) })
	if !r.Local.VM {
		wg.Go(e.inspectWorkload)
	}
	switch {
	case r.Outside:
		wg.Go(func() { r.FirewallProblems, _ = e.Kernel.FirewallProblems(plan.Egress()) })
	case r.VTEP.IsValid():
		wg.Go(func() { e.inspectHost(ctx) })
	}
	if q := e.q.Service; q.IsValid() {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, probeTimeout)
			defer cancel()
			r.ServiceErr = e.connect(ctx, q)
		})
	}
	wg.Wait()

	r.Answer = out.Answer
	out.Replied = r.captured(atWorkload, 1).Answer
	if r.Outside {
		out.Replied = r.captured(atDevice, 0).Answer || r.captured(atHost, 0).Answer
	}
	out.Replied = out.Replied || r.acceptsDatagram()
	out.Out, out.In = r.out(), r.in()
	if !r.Outside {
		replies := r.forReplies()
		out.ReplyOut, out.ReplyIn = replies.out(), replies.in()
	}
	return out
}

// inspectWorkload reads the route, firewall and listener in the workload's namespace.
func (e inspector) inspectWorkload() {
	r := e.r
	r.Route, _ = e.host().LookupRoute(e.ns(), r.Remote.Addr)
	chains, _ := e.Kernel.DroppingChains(e.ns())
	for _, c := range chains {
		r.Firewall = append(r.Firewall, doctor.RefusingChain(c))
	}
	if r.Port.Port != 0 {
		r.Listens, _ = e.host().Listens(e.ns(), datapath.Port{Proto: r.Port.Proto, Port: r.Port.Port, At: r.Local.Addr})
	}
}

// underlay finds the interface, if any, through which packets for the other end leave the host.
func (e inspector) underlay() {
	r, want := e.r, e.Reconciler.Wanted()
	if want != nil {
		for _, l := range want.Links {
			if l.InWorkload() && l.Owner == datapath.Owner(e.endpoint.ID) {
				r.Segment = l.Child.Parent.Name
			}
		}
	}
	if r.Segment != "" {
		return
	}
	if r.Outside {
		r.EgressIP = e.egressIP(want, r.Remote.Addr)
		r.HostRoute, _ = e.host().LookupRoute(datapath.NS{}, r.Remote.Addr)
		return
	}
	if want == nil || r.Peer == e.Name {
		return
	}
	for _, f := range want.FDB {
		if f.NS == e.network() && f.Link == plan.DeviceName && f.MAC == r.Remote.MAC {
			r.VTEP = f.VTEP
		}
	}
	for _, l := range want.Links {
		if l.NS == e.network() && l.Kind == datapath.VXLAN {
			r.VNI, r.Encrypted = l.VXLAN.VNI, l.VXLAN.Underlay != datapath.NS{}
			r.UnderlayNS = l.VXLAN.Underlay
		}
	}
	if r.VTEP.IsValid() {
		r.HostRoute, _ = e.host().LookupRoute(r.UnderlayNS, r.VTEP)
	}
}

// Capture points for probes.
const (
	atWorkload = iota
	atPort
	atDevice // the VXLAN device or the uplink, where packets leave the network's namespace
	atHost   // where packets leave the host
)

// capturePoints returns the interfaces to capture on, indexed by the constants above.
func (e inspector) capturePoints() []hostinfo.CapturePoint {
	r := e.r
	at := []hostinfo.CapturePoint{
		atWorkload: {NS: e.linkNS(), Link: r.Local.Link},
		atPort:     {NS: e.network(), Link: plan.PortName(e.endpoint.ID)},
	}
	switch {
	case r.Segment != "":
		return []hostinfo.CapturePoint{at[atWorkload], {}, {}, {Link: r.Segment}}
	case r.Outside && !r.EgressIP.leavesHere():
		at = append(at, hostinfo.CapturePoint{NS: e.network(), Link: plan.DeviceName})
	case r.Outside:
		at = append(at, hostinfo.CapturePoint{Link: plan.UplinkHostName(e.endpoint.NetworkID)})
		if r.HostRoute.Link != "lo" { // "lo" means that the address is this host's own
			at = append(at, hostinfo.CapturePoint{Link: r.HostRoute.Link})
		}
	case r.VTEP.IsValid():
		at = append(at, hostinfo.CapturePoint{NS: e.network(), Link: plan.DeviceName}, hostinfo.CapturePoint{
			NS: r.UnderlayNS, Link: r.HostRoute.Link, Wrapped: hostinfo.VXLANOverhead(r.VTEP),
		})
	}
	return at
}

// probe sends a probe, and captures it and the other end's probe at each capture point.
func (e inspector) probe(ctx context.Context, out *tracing.EndReply) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	r := e.r
	own := hostinfo.Probe{From: r.Local.Addr, To: r.Remote.Addr, Proto: "icmp", Mark: e.q.Mark}
	others := hostinfo.Probe{From: own.To, To: own.From, Proto: "icmp", Mark: e.q.OtherMark}
	if e.q.Port.Port != 0 {
		own.Proto = e.q.Port.Proto
	}
	if e.q.Own.Port != 0 {
		others.Proto = e.q.Own.Proto
	}
	before := e.spoofedFrames()
	var sent sync.WaitGroup
	r.Seen = e.host().Watch(ctx, e.capturePoints(), []hostinfo.Probe{own, others}, func() {
		sent.Go(func() {
			out.Answer = probeResult(e.send(ctx, own, e.q.Port.Port))
			if out.Answer == answered || out.Answer == refused {
				time.AfterFunc(gracePeriod, cancel)
			}
		})
	}, func(s hostinfo.CaptureResults) bool {
		w := s[atWorkload]
		if r.Outside && len(s) > atDevice && s[atDevice] != nil && !s[atDevice][0].Answer {
			return false // that capture may not have read the reply yet
		}
		return w != nil && w[0].Answer && (w[1].Answer || r.Outside)
	})
	sent.Wait()
	r.SpoofedFrames = e.spoofedFrames() - before
	if r.Segment != "" {
		r.SegmentState, _ = e.host().LinkState(datapath.NS{}, r.Segment)
	}
}

// spoofedFrames returns how many of the endpoint's frames the source guard has dropped.
func (e inspector) spoofedFrames() (n uint64) {
	all, _ := e.Kernel.Dropped(e.network())
	for _, dropped := range all[plan.PortName(e.endpoint.ID)] {
		n += dropped
	}
	return n
}

func probeResult(err error) string {
	switch {
	case err == nil:
		return answered
	case errors.Is(err, syscall.ECONNREFUSED):
		return refused
	}
	if cause, is := errors.AsType[syscall.Errno](err); is {
		return "failed to send the probe: " + cause.Error()
	}
	return err.Error()
}

// compare records which kernel objects on the path differ from the desired state.
func (e inspector) compare(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, compareTimeout)
	defer cancel()
	r := e.r
	all, err := e.Reconciler.Plan(ctx)
	if err != nil {
		r.DiffErr = err.Error()
		return
	}
	ns, port := e.network().String(), plan.PortName(e.endpoint.ID)
	allowed := datapath.Allow{Source: r.VTEP, VNI: r.VNI}.String()
	uplink := plan.UplinkHostName(e.endpoint.NetworkID)
	for _, d := range all {
		text := d.Found + ": heddle would " + d.Do
		switch {
		case d.Where == ns, d.Where == ns+"/"+plan.BridgeName && d.Kind == "link":
			r.Differs.Bridge = text
		case d.Where == ns+"/"+port, d.Where == ns+"/"+plan.ShaperName(e.endpoint.ID):
			r.Differs.Port = text
		case r.Local.VM && d.Where == "host/"+r.Local.Link:
			r.Differs.Tap = text
		case d.Where == ns+"/"+plan.BridgeName && d.Kind == "neighbor" &&
			containsWords(d.Do, r.Remote.Addr.String()):
			r.Differs.Neighbor = text
		case d.Where == ns+"/"+plan.DeviceName && d.Kind == "link":
			r.Differs.Device = text
		case d.Where == ns+"/"+plan.DeviceName && containsWords(d.Do, r.Remote.MAC.String()):
			r.Differs.Entry = text
		case d.Where == ns+"/"+plan.DeviceName && containsWords(d.Do, fmt.Sprint(datapath.MAC{}, " dst ", r.VTEP)):
			r.Differs.Flood = text
		case d.Where == ns+"/"+plan.UplinkName, d.Where == "host/"+uplink, d.Kind == "egress":
			r.Differs.Uplink = text
		case d.Kind == "filter" && d.Where == r.UnderlayNS.String() &&
			(d.Found == "missing" || containsWords(d.Do, allowed)):
			r.Differs.Allow = text
		}
	}
}

// inspectHost finds third-party firewall rules that block overlay traffic, and measures the path
// MTU to the other node.
func (e inspector) inspectHost(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	r := e.r
	link, mtu, err := e.Kernel.LinkMTU(e.DataPath)
	if err != nil {
		return
	}
	r.FirewallProblems, r.FirewallErr = e.tunnelFirewallProblems(link, r.Encrypted)
	if !r.Encrypted {
		if _, inner, ok := e.Agent.Network(e.endpoint.NetworkID); ok {
			mtu = min(mtu, inner+plan.Overhead(false, e.DataPath))
		}
		r.MTU = mtu
		r.Passed, _ = e.Kernel.ProbeMTU(ctx, r.VTEP, doctor.Sizes(mtu))
	}
}

// tunnelFirewallProblems returns the third-party firewall rules that block the VXLAN or WireGuard
// packets that arrive on a link.
func (n Node) tunnelFirewallProblems(link string, encrypted bool) ([]ruleset.Problem, error) {
	of := n.Ports[:1] // the VXLAN port comes first, then WireGuard's
	if encrypted {
		of = n.Ports[1:]
	}
	var ports []datapath.Port
	for _, p := range of {
		ports = append(ports, datapath.Port{Proto: "udp", Port: p, At: n.DataPath, Link: link})
	}

	return n.Kernel.FirewallProblems(datapath.Egress{}, ports...)
}
