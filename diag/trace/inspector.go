//go:build linux

package trace

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// probeTimeout bounds sending and capturing probes. It allows for one TCP retransmission, which
// comes after a second.
const probeTimeout = 1500 * time.Millisecond

// probeTime returns the timeout for probes that cross to another node. That node begins its own probes
// only after the request has reached it.
func (n Node) probeTime() time.Duration { return n.Latency.Extend(probeTimeout, rpc.NodeTrips) }

// compareTimeout bounds the wait for the reconciler, which may be busy repairing what another
// process keeps changing.
const compareTimeout = 2500 * time.Millisecond

// gracePeriod is how long to keep waiting for the other end's ping once our probe has a reply, which
// already proves that both directions work.
const gracePeriod = 300 * time.Millisecond

// inspector collects the EndState for one end of a path.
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
	e.findUnderlay()
	r.Limits = e.limits()
	r.readFastPath(e.FastPath, e.network())
	if !r.isLoopback() {
		out.Policy = e.policyStage(e.endpoint.NetworkID, r.Local.Addr, r.Remote.Addr, e.q.Port)
	}

	var wg sync.WaitGroup
	wg.Go(func() {
		e.probe(ctx, &out)
		r.Limits.Bandwidth = doctor.ReadShapers(e.Kernel, e.endpoint).Since(r.Limits.Bandwidth)
	})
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
		wg.Go(func() { r.FirewallProblems = e.connectionProblems(e.q.Port) })
	case r.VTEP.IsValid():
		wg.Go(func() { e.inspectHost(ctx) })
	}

	if e.q.Service.IsValid() {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, e.probeTime())
			defer cancel()
			r.ServiceErr = e.connect(ctx, e.q.Service)
		})
	}
	wg.Wait()

	r.Answer = out.Answer
	if r.Segment == "" { // a network on the host's segment does not use the nodes' path
		out.Path = r.Path
	}
	out.Replied = r.sawReply() || r.acceptsDatagram()
	out.Out, out.In = r.out(), r.in()
	if !r.Outside {
		replies := r.forReplies()
		out.ReplyOut, out.ReplyIn = replies.out(), replies.in()
	}
	return out
}

// sawReply reports whether the workload replied to the other end's probe or, if that end is outside
// the network, whether it replied to this end's.
func (r EndState) sawReply() bool {
	if r.Outside {
		return r.captured(atDevice, ownProbe).Answer || r.captured(atHost, ownProbe).Answer
	}
	return r.captured(atWorkload, otherProbe).Answer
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
	if r.Port.Port != 0 && !r.Listens {
		r.Closed = e.closedPort()
	}
}

// findUnderlay finds the interface, if any, through which packets for the other end leave the host.
func (e inspector) findUnderlay() {
	r := e.r
	desired := e.Reconciler.Wanted()

	if desired != nil {
		for _, l := range desired.Links {
			if l.InWorkload() && l.Owner == datapath.Owner(e.endpoint.ID) {
				r.Segment = l.Child.Parent.Name
			}
		}
	}
	if r.Segment != "" {
		return
	}

	if r.Outside {
		r.EgressIP = e.egressIP(desired, r.Remote.Addr)
		r.HostRoute, _ = e.host().LookupRoute(datapath.NS{}, r.Remote.Addr)
		return
	}
	if desired == nil || r.Peer == e.Name {
		return
	}

	for _, f := range desired.Flat().FDB {
		if f.NS == e.network() && f.Link == plan.DeviceName && f.MAC == r.Remote.MAC {
			r.VTEP = f.VTEP
		}
	}
	for _, l := range desired.Links {
		if l.NS == e.network() && l.Kind == datapath.VXLAN {
			r.VNI = l.VXLAN.VNI
			r.Encrypted = l.VXLAN.Underlay != datapath.NS{}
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

// The probes that each capture point looks for.
const (
	ownProbe   = iota // sent by this end
	otherProbe        // sent by the other end
)

// capturePoints returns the interfaces to capture on, indexed by capture point.
func (e inspector) capturePoints() []hostinfo.CapturePoint {
	r := e.r
	at := []hostinfo.CapturePoint{
		atWorkload: {NS: e.linkNS(), Link: r.Local.Link},
		atPort:     {NS: e.network(), Link: plan.PortName(e.endpoint.ID)},
	}

	switch {
	case r.Segment != "":
		return []hostinfo.CapturePoint{atWorkload: at[atWorkload], atHost: {Link: r.Segment}}
	case r.Outside && !r.EgressIP.leavesHere():
		at = append(at, hostinfo.CapturePoint{NS: e.network(), Link: plan.DeviceName})
	case r.Outside:
		at = append(at, hostinfo.CapturePoint{Link: plan.UplinkHostName(e.endpoint.NetworkID)})
		if r.HostRoute.Link != "lo" { // "lo" means that the address is this host's own
			at = append(at, hostinfo.CapturePoint{Link: r.HostRoute.Link})
		}
	case r.VTEP.IsValid():
		at = append(at,
			hostinfo.CapturePoint{NS: e.network(), Link: plan.DeviceName},
			hostinfo.CapturePoint{NS: r.UnderlayNS, Link: r.HostRoute.Link, Wrapped: hostinfo.VXLANOverhead(r.VTEP)})
	}
	return at
}

// probe sends a probe, and captures it and the other end's probe at each capture point.
func (e inspector) probe(ctx context.Context, out *tracing.EndReply) {
	ctx, cancel := context.WithTimeout(ctx, e.probeTime())
	defer cancel()

	r := e.r
	own := hostinfo.Probe{From: r.Local.Addr, To: r.Remote.Addr, Proto: "icmp", Mark: e.q.Mark}
	other := hostinfo.Probe{From: own.To, To: own.From, Proto: "icmp", Mark: e.q.OtherMark}
	if e.q.Port.Port != 0 {
		own.Proto = e.q.Port.Proto
	}
	if e.q.Own.Port != 0 {
		other.Proto = e.q.Own.Proto
	}

	// A reply to this end's ping says nothing about a port. The other end's first probe may have come
	// before the capture began, so its retransmission must be awaited.
	awaitsPortProbe := e.q.Own.Port != 0

	var sender sync.WaitGroup
	startSending := func() {
		sender.Go(func() {
			out.Answer = probeResult(e.send(ctx, own, e.q.Port.Port))
			gotReply := out.Answer == answered || out.Answer == refused
			if gotReply && !awaitsPortProbe {
				time.AfterFunc(gracePeriod, cancel)
			}
		})
	}

	spoofedBefore := e.spoofedFrames()
	probes := []hostinfo.Probe{ownProbe: own, otherProbe: other}
	r.Seen = e.host().Watch(ctx, e.capturePoints(), probes, startSending, e.hasSeenReplies)
	sender.Wait()
	r.SpoofedFrames = e.spoofedFrames() - spoofedBefore
	r.Unguarded = e.whyUnguarded()

	if r.Segment != "" {
		r.SegmentState, _ = e.host().LinkState(datapath.NS{}, r.Segment)
	}
}

// hasSeenReplies reports whether capturing can stop, because all expected replies were seen.
func (e inspector) hasSeenReplies(seen hostinfo.CaptureResults) bool {
	workload := seen[atWorkload]
	return workload != nil && workload[ownProbe].Answer && (workload[otherProbe].Answer || e.r.Outside)
}

// spoofedFrames returns how many of the endpoint's frames the source guard has dropped.
func (e inspector) spoofedFrames() (n uint64) {
	all, _ := e.Kernel.Dropped(e.network())
	for _, dropped := range all[plan.PortName(e.endpoint.ID)] {
		n += dropped
	}
	return n
}

// whyUnguarded explains why the endpoint's source guard is not in the kernel, or returns "".
func (e inspector) whyUnguarded() string {
	desired := e.Reconciler.Wanted()
	if desired == nil {
		return ""
	}

	for _, guard := range desired.SourceGuards {
		if guard.Owner != datapath.Owner(e.endpoint.ID) {
			continue
		}
		if installed, err := e.Kernel.Dropped(guard.NS); installed[guard.Link] == nil {
			return doctor.WhyUnguarded(guard, err)
		}
	}
	return ""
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

	all, err := e.Reconciler.Plan(ctx)
	if err != nil {
		e.r.DiffErr = err.Error()
		return
	}

	for _, d := range all {
		if field := e.fieldFor(d); field != nil {
			*field = describeDifference(d)
		}
	}
}

// fieldFor returns the field of Differs that d belongs in, or nil if d is not on the path.
func (e inspector) fieldFor(d datapath.Difference) *string {
	r := e.r
	ns := e.network().String()
	isOn := func(link string) bool { return d.Where == ns+"/"+link }
	isOnHost := func(link string) bool { return d.Where == "host/"+link }
	mentions := func(words string) bool { return containsWords(d.Do, words) }

	floodEntry := fmt.Sprint(datapath.MAC{}, " dst ", r.VTEP)
	isAllowlist := d.Kind == "filter" && d.Where == r.UnderlayNS.String()

	switch {
	case d.Where == ns, isOn(plan.BridgeName) && d.Kind == "link":
		return &r.Differs.Bridge
	case isOn(plan.PortName(e.endpoint.ID)), isOn(plan.ShaperName(e.endpoint.ID)):
		return &r.Differs.Port
	case r.Local.VM && isOnHost(r.Local.Link):
		return &r.Differs.Tap
	case isOn(plan.BridgeName) && d.Kind == "neighbor" && mentions(r.Remote.Addr.String()):
		return &r.Differs.Neighbor
	case isOn(plan.DeviceName) && d.Kind == "link":
		return &r.Differs.Device
	case isOn(plan.DeviceName) && mentions(r.Remote.MAC.String()):
		return &r.Differs.Entry
	case isOn(plan.DeviceName) && mentions(floodEntry):
		return &r.Differs.Flood
	case isOn(plan.UplinkName), isOnHost(plan.UplinkHostName(e.endpoint.NetworkID)), d.Kind == "egress":
		return &r.Differs.Uplink
	case isAllowlist:
		return &r.Differs.Allow
	}
	return nil
}

func describeDifference(d datapath.Difference) string { return d.Found + ": heddle would " + d.Do }

// inspectHost finds third-party firewall rules that block overlay traffic, and measures the path
// MTU to the other node.
func (e inspector) inspectHost(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, e.probeTime())
	defer cancel()

	r := e.r
	link, mtu, err := e.Kernel.LinkMTU(e.DataPath)
	if err != nil {
		return
	}
	r.FirewallProblems, r.FirewallErr = e.tunnelFirewallProblems(link, r.Encrypted)
	if r.Encrypted {
		return
	}

	if _, networkMTU, ok := e.Agent.Network(e.endpoint.NetworkID); ok {
		mtu = min(mtu, networkMTU+plan.Overhead(false, e.DataPath))
	}
	r.MTU = mtu
	r.Passed, _ = e.Kernel.ProbeMTU(ctx, r.VTEP, doctor.Sizes(mtu))
}

// connectionProblems returns the third-party firewall rules that keep the host from forwarding to a port of
// the other end, which is outside the network.
func (e inspector) connectionProblems(port overlay.ProtoPort) []ruleset.Problem {
	r, egress := e.r, plan.Egress()
	if r.HostRoute.Link == "" || r.HostRoute.Link == "lo" { // nothing is forwarded
		return nil
	}

	c := ruleset.Connection{
		Forwarding: ruleset.Forwarding{Uplinks: egress.Uplinks, Pool4: egress.Pool4, Pool6: egress.Pool6, Outside: ruleset.Link{Name: r.HostRoute.Link}},
		Uplink:     ruleset.Link{Name: plan.UplinkHostName(e.endpoint.NetworkID)},
		To:         netip.AddrPortFrom(r.Remote.Addr, port.Port), Proto: protocolOf(port),
	}
	if desired := e.Reconciler.Wanted(); desired != nil && r.EgressIP == nil { // that has a source of its own
		for _, a := range desired.Addresses {
			from := a.Prefix.Addr()
			inPool := egress.Pool4.Contains(from) || egress.Pool6.Contains(from)
			if a.NS == e.network() && a.Link == plan.UplinkName && inPool && from.Is6() == r.Remote.Addr.Is6() {
				c.From = from
			}
		}
	}
	problems, _ := e.Kernel.ConnectionProblems(c)
	return problems
}

// tunnelFirewallProblems returns the third-party firewall rules that block the VXLAN or WireGuard
// packets that arrive on a link.
func (n Node) tunnelFirewallProblems(link string, encrypted bool) ([]ruleset.Problem, error) {
	numbers := n.Ports[:1] // the VXLAN port comes first, then WireGuard's
	if encrypted {
		numbers = n.Ports[1:]
	}
	var ports []datapath.Port
	for _, p := range numbers {
		ports = append(ports, datapath.Port{Proto: "udp", Port: p, At: n.DataPath, Link: link})
	}

	return n.Kernel.FirewallProblems(datapath.Egress{}, n.Sources, ports...)
}
