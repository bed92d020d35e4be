//go:build linux

package trace

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// otherExit returns the stages of a workload that reaches an external address through another
// interface than the endpoint's. It reports false for any other path.
func (e inspector) otherExit(ctx context.Context) (out tracing.EndReply, found bool) {
	r := e.r
	inNetwork := slices.ContainsFunc(r.Subnets, func(p netip.Prefix) bool { return p.Contains(r.Remote.Addr) })
	if !r.Outside || inNetwork {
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
	if !out.Replied {
		there = faulty(there, there.Found+"; there is no reply, and heddle cannot follow the probe there", "")
	}
	out.Out, out.In = []tracing.Stage{there}, []tracing.Stage{back}

	if s := e.policyStage(e.endpoint.NetworkID, r.Local.Addr, r.Remote.Addr, e.q.Port); s != nil {
		s.Verdict, s.Mend = overlay.Warning, ""
		s.Found = fmt.Sprintf("the policy of %s does not apply, because %s leaves through %s", r.Network, r.Local.Name, through)
		out.Policy = s
	}
	return out, true
}

// endpointWith returns the endpoint of the source workload that has an address, among those that the
// request allows.
func (p path) endpointWith(source netip.Addr) (overlay.Endpoint, bool) {
	for _, e := range p.alternatives {
		if source.IsValid() && address(e, p.ipv6) == source {
			return e, true
		}
	}
	return overlay.Endpoint{}, false
}
