//go:build linux

package trace

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/probe"
	"github.com/heddle-net/heddle/internal/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// serviceAddress is where connections to a service's address are led to a backend. It is at fault
// where the backend answers, and nobody by that address.
func (r Reading) serviceAddress() tracing.Stage {
	s := r.stage("service address", fmt.Sprintf("%s leads to a backend", r.Service))
	s.Found = "a connection by it is taken"
	if r.ServiceErr != nil {
		s.Found = r.ServiceErr.Error()
		if r.Answer == answered {
			s.Verdict = overlay.Problem
			s.Mend = "heddle doctor   # on " + r.Node + ", which tries all backends"
		}
	}
	return s
}

// uplink is the way from the network's namespace to the host.
func (r Reading) uplink(probe tracing.Passage) tracing.Stage {
	s := r.object("uplink", r.Network+" leads outside", r.Differs.Uplink)
	s.Probe = probe
	if r.Internal {
		s.Found, s.Verdict = "it is an internal network, which leads nowhere", overlay.Problem
		s.Mend = fmt.Sprintf("heddle attach %s --network NETWORK   # one that is not internal",
			r.Here.Name)
	}
	return s
}

// forwarding is what others than heddle drop of what the host forwards for workloads.
func (r Reading) forwarding() tracing.Stage {
	s := r.stage(hostFirewall, "what workloads send is forwarded")
	s.Found = "no rule is seen to drop it"
	if len(r.Obstacles) > 0 {
		s.Found, s.Mend = doctor.Cut(r.Obstacles[0])
		s.Verdict = overlay.Problem
	}
	return s
}

// away says whether the probe has left the host.
func (r Reading) away() bool { return r.passage(atHost, 0) == tracing.Arrived }

// hostRoute is the host's way to an address outside.
func (r Reading) hostRoute(probe tracing.Passage) tracing.Stage {
	s := r.stage("host's route", fmt.Sprintf("to %s", r.Other.Addr))
	s.Found, s.Probe = "by "+r.Out.Link, probe
	switch {
	case probe == tracing.Missed && r.passage(atDevice, 0) == tracing.Arrived && !r.away():
		s.Verdict = overlay.Problem
		s.Found = fmt.Sprintf("nothing leaves by %s: nobody there answers for %s, or for the gateway to it, or a rule of the host drops it", r.Out.Link, r.Other.Addr)
		s.Mend = fmt.Sprintf("ip neigh show dev %s   # FAILED is who does not answer", r.Out.Link)
	case r.Out.Sink != "":
		s = dropped(s, r.Out, "")
	case r.Out.Link == "lo":
		s.Found = "the address is this host's own"
	case r.Out.Link == "":
		s.Found, s.Verdict = "there is none", overlay.Problem
		s.Mend = "ip route add default via GATEWAY"
	}
	return s
}

// published is what stands behind a published port of this node.
func (n Node) published(ctx context.Context, q tracing.EndRequest) (out tracing.EndReply) {
	var all []datapath.PublishedPorts
	if want := n.Reconciler.Wanted(); want != nil {
		all = want.PublishedPorts
	}
	if q.Endpoint != "" {
		return n.answering(ctx, q, all)
	}
	port := datapath.Port{Proto: q.Own.Proto, Port: q.Own.Port, At: q.Published}
	p := Published{
		Node: n.Name, Port: q.Own, Program: n.Kernel.Program(port), To: behind(all, port),
	}
	look, cancel := context.WithTimeout(ctx, lookTime)
	defer cancel()
	for i, b := range p.To {
		p.To[i].Err = probe.TCP(look, b.Within, b.At)
		if q.Own.Proto != "tcp" {
			p.To[i].Err = nil
		}
	}
	if q.Client.IsValid() {
		return n.called(ctx, q, p, all)
	}
	return tracing.EndReply{In: p.stages()}
}

// Published is what is read of a published port.
type Published struct {
	Node    string
	Port    overlay.ProtoPort
	Program string // of the host, that has the port; "" where none does
	To      []Behind
}

// Behind is a workload behind a published port, as the namespace of its network reaches it.
type Behind struct {
	At     netip.AddrPort
	Within datapath.NS
	Err    error // of a connection

	uplink netip.Addr // by which the host leads into that namespace
	allow  datapath.AllowFrom
	hides  bool
}

// behind follows a port of the host through the namespace of its network. Workloads' ports come
// before services'.
func behind(all []datapath.PublishedPorts, port datapath.Port) (out []Behind) {
	at := func(of func(datapath.PublishedPorts) []datapath.PortForward) (out []Behind) {
		for _, host := range all {
			if host.NS != (datapath.NS{}) {
				continue
			}
			for _, inner := range leads(of(host), port) {
				for _, p := range all {
					if p.NS == host.NS {
						continue
					}
					next := datapath.Port{
						Proto: port.Proto, Port: inner.At.Port(), At: inner.At.Addr(),
					}
					for _, to := range leads(of(p), next) {
						to.Within, to.uplink, to.allow = p.NS, next.At, inner.allow
						out = append(out, to)
					}
				}
			}
		}
		return out
	}
	if out = at(func(p datapath.PublishedPorts) []datapath.PortForward {
		return p.Workloads.Ports
	}); len(out) > 0 {
		return out
	}
	return at(func(p datapath.PublishedPorts) []datapath.PortForward { return p.Services.Ports })
}

// leads is where port forwards lead what comes to a port.
func leads(all []datapath.PortForward, port datapath.Port) (out []Behind) {
	for _, f := range all {
		if f.Proto != port.Proto || port.Port < f.Port || port.Port >= f.Port+max(1, f.Count) ||
			f.At.IsValid() && !f.At.IsUnspecified() && f.At != port.At {
			continue
		}
		for _, b := range f.To {
			to := netip.AddrPortFrom(b.At.Addr(), b.At.Port()+port.Port-f.Port)
			if to.Addr().Is4() == port.At.Is4() && !b.Leaves &&
				!slices.ContainsFunc(out, func(o Behind) bool { return o.At == to }) {
				out = append(out, Behind{At: to, allow: f.Allow, hides: f.Hides})
			}
		}
	}
	return out
}

func (p Published) stages() []tracing.Stage {
	r := Reading{Node: p.Node}
	s := r.stage("published port", fmt.Sprintf("%s leads to a workload", p.Port))
	if len(p.To) == 0 {
		s.Found, s.Verdict = "nothing is published there, and no program of the host listens",
			overlay.Problem
		s.Mend = fmt.Sprintf("heddle attach NAME --network NETWORK -p %d:PORT/%s", p.Port.Port,
			p.Port.Proto)
		if p.Program != "" {
			s.Found, s.Verdict, s.Mend = p.Program+" of the host listens there", overlay.Good, ""
		}
		return []tracing.Stage{s}
	}
	var at []string
	dead := r.stage("workload", "it takes connections")
	dead.Found = "it does"
	for _, b := range p.To {
		at = append(at, b.At.String())
		if b.Err != nil {
			dead.Found, dead.Verdict = b.Err.Error(), overlay.Problem
			dead.Mend = fmt.Sprintf("heddle trace NAME %s   # from a workload of its network",
				b.At.Addr())
		}
	}
	s.Found = "it leads to " + overlay.Several(at)
	return []tracing.Stage{s, dead}
}
