//go:build linux

package trace

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// otherExit returns the stages of a workload that reaches an external address through another
// interface than the endpoint's. It reports false for any other path.
func (e inspector) otherExit(ctx context.Context) (out tracing.EndReply, found bool) {
	r := e.r
	if !r.Outside || r.isInNetwork(r.Remote.Addr) {
		return out, false
	}
	exit := e.Agent.Exit(ctx, e.endpoint.ID, r.Remote.Addr)
	if exit.Name == "" || exit.Name == r.Local.Link {
		return out, false
	}

	out.Source = exit.Source
	if exit.Heddle {
		r.Local.State, _ = e.host().LinkState(e.linkNS(), r.Local.Link)
		if r.Local.State != "up" { // that is the fault, and the reason for the other route
			return out, false
		}
		r.Route.Link = exit.Name
		out.Answer, out.Out = notSent, []tracing.Stage{r.route()}
		return out, true
	}

	ctx, cancel := context.WithTimeout(ctx, e.probeTime())
	defer cancel()
	probe := hostinfo.Probe{From: exit.Source, To: r.Remote.Addr, Proto: protocolOf(e.q.Port), Mark: e.q.Mark}
	out.Answer = probeResult(e.send(ctx, probe, e.q.Port.Port))
	out.Replied = out.Answer == answered || out.Answer == refused

	through := fmt.Sprintf("%s (%s), which is not in a heddle network", exit.Name, exit.Source)
	if exit.Engine {
		through = fmt.Sprintf("%s (%s), on the container engine's bridge or another of its networks", exit.Name, exit.Source)
	}
	there, back := r.stage("route", "to "+r.Remote.Addr.String()), r.stage("route", "from "+r.Remote.Addr.String())
	there.Found = "leaves through " + through
	back.Found = "arrives on " + exit.Name
	out.Out, out.In = []tracing.Stage{there}, []tracing.Stage{back}
	switch {
	case out.Replied:
	case exit.Engine && e.lacksRoute(datapath.NS{}, r.Remote.Addr):
		out.Out = append(out.Out, r.hostRoute(""))
	case e.q.Port.Proto != "udp" || out.Answer != hostinfo.ErrNoAnswer.Error(): // a UDP server need not reply
		out.Out[0] = faulty(there, there.Found+"; there is no reply, and heddle cannot follow the probe there", "")
	}

	if s := e.policyStage(e.endpoint.NetworkID, r.Local.Addr, r.Remote.Addr, e.q.Port); s != nil {
		s.Verdict, s.Mend = overlay.Warning, ""
		s.Found = fmt.Sprintf("the policy of %s does not apply, because %s leaves through %s", r.Network, r.Local.Name, through)
		out.Policy = s
	}
	return out, true
}

// siblingWith returns the endpoint that has an address in the namespace of e, or nil. It has only the
// fields that a trace needs, because another node gets it.
func siblingWith(local []overlay.Endpoint, e overlay.Endpoint, source netip.Addr) *overlay.Endpoint {
	for _, s := range local {
		if source.IsValid() && s.ID != e.ID && s.Namespace == e.Namespace && address(s, source.Is6()) == source {
			return &overlay.Endpoint{ID: s.ID, NetworkID: s.NetworkID, NetworkName: s.NetworkName, IPv4: s.IPv4, IPv6: s.IPv6}
		}
	}
	return nil
}

// exitEndpoint returns the other endpoint through which the source's node says that the workload
// leaves, if the request allows that one.
func (p path) exitEndpoint(src tracing.EndReply) (overlay.Endpoint, bool) {
	if !p.anyNetwork {
		return overlay.Endpoint{}, false
	}
	for _, e := range p.alternatives {
		if src.Source.IsValid() && address(e, p.ipv6) == src.Source {
			return e, true
		}
	}
	if src.Exit == nil {
		return overlay.Endpoint{}, false
	}

	// A container's new endpoint reaches this node, and gets its name, only after it carries the route.
	e := *src.Exit
	e.Name, e.Node, e.NodeName = p.from.Name, p.from.Node, p.from.NodeName
	return e, true
}
