//go:build linux

package trace

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// serviceAddress checks the service's virtual IP. It is faulty if the backend replies directly but
// not through the virtual IP.
func (r EndState) serviceAddress() tracing.Stage {
	s := r.stage("service address", fmt.Sprintf("%s forwards to a backend", r.Service))
	s.Found = "connection accepted"
	if r.ServiceErr != nil {
		s.Found = r.ServiceErr.Error()
		if r.Answer == answered {
			s.Verdict = overlay.Problem
			s.Mend = "heddle doctor   # on " + r.Node + ", to test all backends"
		}
	}
	return s
}

// uplink checks the veth pair between the network's namespace and the host.
func (r EndState) uplink(probe tracing.Passage) tracing.Stage {
	s := r.object("uplink", r.Network+" has egress", r.Differs.Uplink)
	s.Probe = probe
	if r.Internal {
		s.Found, s.Verdict = "internal networks have no egress", overlay.Problem
		s.Mend = fmt.Sprintf("heddle attach %s --network NETWORK   # one that is not internal",
			r.Local.Name)
	}
	return s
}

// forwarding checks for third-party firewall rules that drop traffic forwarded for workloads.
func (r EndState) forwarding() tracing.Stage {
	s := r.stage(hostFirewall, "workload traffic is forwarded")
	s.Found = "found no rule that drops it"
	if len(r.FirewallProblems) > 0 {
		s.Found, s.Mend = r.FirewallProblems[0].Summary(), r.FirewallProblems[0].Remedy.Command
		s.Verdict = overlay.Problem
	}
	return s
}

// leftHost reports whether the probe left the host.
func (r EndState) leftHost() bool { return r.passage(atHost, 0) == tracing.Arrived }

// hostRoute checks the host's route to an external address.
func (r EndState) hostRoute(probe tracing.Passage) tracing.Stage {
	s := r.stage("host's route", fmt.Sprintf("to %s", r.Remote.Addr))
	s.Found, s.Probe = "via "+r.HostRoute.Link, probe
	switch {
	case probe == tracing.Missed && r.passage(atDevice, 0) == tracing.Arrived && !r.leftHost():
		s.Verdict = overlay.Problem
		s.Found = fmt.Sprintf("nothing leaves through %s: either %s or the gateway to it does not respond, or a firewall rule on the host drops the packets", r.HostRoute.Link, r.Remote.Addr)
		s.Mend = fmt.Sprintf("ip neigh show dev %s   # FAILED marks a neighbor that does not respond", r.HostRoute.Link)
	case r.HostRoute.Sink != "":
		s = dropped(s, r.HostRoute, "")
	case r.HostRoute.Link == "lo":
		s.Found = "the address is local to this host"
	case r.HostRoute.Link == "":
		s.Found, s.Verdict = "no route", overlay.Problem
		s.Mend = "ip route add default via GATEWAY"
	}
	return s
}

// published inspects a published port of this node and its backends.
func (n Node) published(ctx context.Context, q tracing.EndRequest) (out tracing.EndReply) {
	all := n.publishedPorts()
	if q.Endpoint != "" {
		return n.onBackendNode(ctx, q, all)
	}
	port := datapath.Port{Proto: q.Own.Proto, Port: q.Own.Port, At: q.Published}
	p := Published{
		Node: n.Name, Port: q.Own, Program: n.Kernel.ProcessOnPort(port), To: backendsOf(all, port),
	}
	var wg sync.WaitGroup
	for i, b := range p.To {
		wg.Go(func() { p.To[i].Err = n.testBackend(ctx, b, q.Own.Proto) })
	}
	wg.Wait()

	if q.Client.IsValid() {
		return n.onIngressNode(ctx, q, p, all)
	}
	return tracing.EndReply{In: p.stages()}
}

func (n Node) publishedPorts() []datapath.PublishedPorts {
	if want := n.Reconciler.Wanted(); want != nil {
		return want.PublishedPorts
	}
	return nil
}

// Published is the data collected about a published port.
type Published struct {
	Node    string
	Port    overlay.ProtoPort
	Program string // the host process that listens on the port, or ""
	To      []Backend
}

// Backend is a workload behind a published port, addressed from its network's namespace.
type Backend struct {
	At     netip.AddrPort
	Within datapath.NS
	Err    error // the result of connecting to it

	uplink netip.Addr // the address through which the host forwards into that namespace
	allow  datapath.AllowFrom
	snat   bool
}

// backendsOf follows a host port through its network's namespace to the backends. Workloads' ports
// take precedence over services'.
func backendsOf(all []datapath.PublishedPorts, port datapath.Port) (out []Backend) {
	at := func(of func(datapath.PublishedPorts) []datapath.PortForward) (out []Backend) {
		for _, host := range all {
			if host.NS != (datapath.NS{}) {
				continue
			}
			for _, inner := range forwardTargets(of(host), port) {
				for _, p := range all {
					if p.NS == host.NS {
						continue
					}
					next := datapath.Port{
						Proto: port.Proto, Port: inner.At.Port(), At: inner.At.Addr(),
					}
					for _, to := range forwardTargets(of(p), next) {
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

// forwardTargets returns the destinations to which the port forwards send a port's traffic.
func forwardTargets(all []datapath.PortForward, port datapath.Port) (out []Backend) {
	for _, f := range all {
		if f.Proto != port.Proto || port.Port < f.Port || port.Port >= f.Port+max(1, f.Count) ||
			f.At.IsValid() && !f.At.IsUnspecified() && f.At != port.At {
			continue
		}
		for _, b := range f.To {
			to := netip.AddrPortFrom(b.At.Addr(), b.At.Port()+port.Port-f.Port)
			if to.Addr().Is4() == port.At.Is4() && !b.Draining &&
				!slices.ContainsFunc(out, func(o Backend) bool { return o.At == to }) {
				out = append(out, Backend{At: to, allow: f.Allow, snat: f.ForceSNAT})
			}
		}
	}
	return out
}

const backendStage = "workload"

func (p Published) stages() []tracing.Stage {
	r := EndState{Node: p.Node}
	s := r.stage("published port", fmt.Sprintf("%s forwards to a workload", p.Port))
	if len(p.To) == 0 {
		s.Found, s.Verdict = "the port is not published, and no process on the host listens on it",
			overlay.Problem
		s.Mend = fmt.Sprintf("heddle attach NAME --network NETWORK -p %d:PORT/%s", p.Port.Port,
			p.Port.Proto)
		if p.Program != "" {
			s.Found, s.Verdict, s.Mend = p.Program+" listens on this port on the host", overlay.Good, ""
		}
		return []tracing.Stage{s}
	}
	var at []string
	dead := r.stage(backendStage, "accepts connections")
	dead.Found = "connection accepted"
	for _, b := range p.To {
		at = append(at, b.At.String())
		if b.Err != nil {
			dead.Found, dead.Verdict = b.Err.Error(), overlay.Problem
			dead.Mend = fmt.Sprintf("heddle trace NAME %s   # from a workload in its network",
				b.At.Addr())
		}
	}
	s.Found = "forwards to " + overlay.Several(at)
	return []tracing.Stage{s, dead}
}
