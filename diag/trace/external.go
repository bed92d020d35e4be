//go:build linux

package trace

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// virtualIP checks the service's virtual IP. It is faulty if the backend replies directly but
// not through the virtual IP.
func (r EndState) virtualIP() tracing.Stage {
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
		return r.withoutEgress(s)
	}
	return s
}

func (r EndState) isInNetwork(a netip.Addr) bool {
	return slices.ContainsFunc(r.Subnets, func(p netip.Prefix) bool { return p.Contains(a) })
}

func (r EndState) leavesInternalNetwork() bool {
	return r.Internal && r.Outside && !r.isInNetwork(r.Remote.Addr)
}

// withoutEgress returns s with the fault that the network is internal.
func (r EndState) withoutEgress(s tracing.Stage) tracing.Stage {
	return faulty(s, "internal networks have no egress",
		shell.Command("heddle attach %s --network NETWORK   # one that is not internal", r.Local.Name))
}

// forwarding checks for third-party firewall rules that drop traffic forwarded for workloads.
func (r EndState) forwarding() tracing.Stage {
	s := r.stage(hostFirewall, "workload traffic is forwarded")
	s.Found = "found no rule that drops it"
	if len(r.FirewallProblems) > 0 {
		s.Found = r.FirewallProblems[0].Summary()
	}
	if len(r.FirewallProblems) == 0 || r.intoBridge().reason != "" {
		return s
	}
	return faulty(s, s.Found, r.FirewallProblems[0].Remedy.Command)
}

// intoBridge explains a probe that does not leave the host, unless a firewall rule singles out its port.
func (r EndState) intoBridge() finding {
	isSingledOut := len(r.FirewallProblems) > 0 && r.FirewallProblems[0].Port != ""
	if !r.Outside || isSingledOut || r.Answer == answered || r.passage(atHost, ownProbe) != tracing.Missed {
		return finding{}
	}
	f := failure{node: r.Node, network: &overlay.Network{NetworkSpec: overlay.NetworkSpec{Name: r.Network}}, own: clientEnd{hostRoute: r.HostRoute}}
	return f.intoBridge()
}

// leftHost reports whether the probe left the host. The capture misses one whose port the host's NAT has changed.
func (r EndState) leftHost() bool {
	return r.Answer == answered || r.passage(atHost, ownProbe) == tracing.Arrived
}

// hostRoute checks the host's route to an external address.
func (r EndState) hostRoute(probe tracing.Passage) tracing.Stage {
	s := r.stage("host's route", fmt.Sprintf("to %s", r.Remote.Addr))
	s.Found = "via " + r.HostRoute.Link
	s.Probe = probe

	lostOnHost := probe == tracing.Missed && r.passage(atDevice, ownProbe) == tracing.Arrived && !r.leftHost()
	switch c := r.intoBridge(); {
	case c.reason != "":
		return faulty(s, c.reason, c.asMend(shell.Command("ip route get %s", r.Remote.Addr)))
	case lostOnHost && r.HostRoute.Link != "" && len(r.FirewallProblems) == 0:
		return faulty(s,
			fmt.Sprintf("nothing leaves through %s: either %s or the gateway to it does not respond, or a firewall rule on the host drops the packets", r.HostRoute.Link, r.Remote.Addr),
			shell.Command("ip neigh show dev %s   # FAILED marks a neighbor that does not respond", r.HostRoute.Link))
	case r.HostRoute.Sink != "":
		return droppedByRoute(s, r.HostRoute, "")
	case r.HostRoute.Link == "":
		return faulty(s, "no route: "+describeNoDefault(r.Node, r.Remote.Addr), doctor.DefaultRouteCommand(r.Remote.Addr))
	case r.HostRoute.Link == "lo":
		s.Found = "the address is local to this host"
	}
	return s
}

func describeNoDefault(node string, to netip.Addr) string {
	if to.Is6() {
		return node + " has no default route for IPv6"
	}
	return node + " has no default route"
}

// published inspects a published port of this node and its backends.
func (n Node) published(ctx context.Context, q tracing.EndRequest) (out tracing.EndReply) {
	all := n.publishedPorts()
	if q.Endpoint != "" {
		return n.onBackendNode(ctx, q, all)
	}

	port := datapath.Port{Proto: q.Own.Proto, Port: q.Own.Port, At: q.Published}
	p := Published{
		Node:    n.Name,
		Port:    q.Own,
		Program: n.Kernel.ProcessOnPort(port),
		To:      backendsOf(all, port),
	}

	p.Service, p.Inactive, p.LastResorts = n.inactiveBackends(q.Own)
	p.Empty, p.last = n.emptyService(ctx, q.Own)
	p.Internal = n.internalService(q.Own)
	p.Unlisted, p.IngressNodes = n.unlistedService(q.Own)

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

// inactiveBackends returns the service that publishes a port, as NETWORK/NAME, and the reasons why its
// backends are inactive or a last resort.
func (n Node) inactiveBackends(port overlay.ProtoPort) (service string, inactive, lastResorts []string) {
	nodeName := func(id overlay.NodeID) string { return n.Nodes[id].Name }

	for _, z := range n.Zones {
		for _, s := range z.Services() {
			ports := s.PortsOn(n.Name)
			i := slices.IndexFunc(ports, hasPort(port))
			if i < 0 || z.Internal {
				continue
			}
			inScope := s
			if ports[i].Mode == overlay.PublishLocal {
				inScope = s.On(n.Agent.Self)
			}
			return z.Name + "/" + s.Name, s.Inactive(nodeName), inScope.LastResorts(nodeName)
		}
	}
	return "", nil, nil
}

// internalService returns the service that publishes a port in an internal network, as NETWORK/NAME, or "".
func (n Node) internalService(port overlay.ProtoPort) string {
	if n.State == nil {
		return ""
	}
	for _, s := range n.State.Services.All() {
		if network, _ := n.State.Network(s.Network); network.Internal && slices.ContainsFunc(s.Publish, hasPort(port)) {
			return network.Name + "/" + s.Name
		}
	}
	return ""
}

// unlistedService returns a service that has an ingress port only on other nodes, as NETWORK/NAME, and those nodes.
func (n Node) unlistedService(port overlay.ProtoPort) (service string, nodes []string) {
	if n.State == nil {
		return "", nil
	}
	for _, s := range n.State.Services.All() {
		network, _ := n.State.Network(s.Network)
		name := network.Name + "/" + s.Name
		if !s.IngressOn(n.Name) && slices.ContainsFunc(s.IngressPorts(), hasPort(port)) && (service == "" || name < service) {
			service, nodes = name, s.IngressNodes
		}
	}
	return service, nodes
}

func hasPort(port overlay.ProtoPort) func(overlay.Publish) bool {
	return func(p overlay.Publish) bool { return p.Proto == port.Proto && p.Has(port.Port) }
}

func (n Node) publishedPorts() []datapath.PublishedPorts {
	if desired := n.Reconciler.Wanted(); desired != nil {
		return datapath.TablesOf[datapath.PublishedPorts](desired)
	}
	return nil
}

// Published is the data collected about a published port.
type Published struct {
	Node    string
	Port    overlay.ProtoPort
	Program string // the host process that listens on the port, or ""
	To      []Backend

	Service     string        // the service that publishes the port, or ""
	Inactive    []string      // why backends of that service are not in To
	LastResorts []string      // what is wrong with those that are
	Internal    string        // a service that publishes the port in an internal network, or ""
	Empty       *emptyService // set if the service has no backend at all
	last        holder        // the last backend of Empty

	Unlisted     string   // a service that has the ingress port only on other nodes, or ""
	IngressNodes []string // those nodes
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
func backendsOf(all []datapath.PublishedPorts, port datapath.Port) []Backend {
	ofWorkloads := func(p datapath.PublishedPorts) []datapath.PortForward { return p.Workloads.Ports }
	ofServices := func(p datapath.PublishedPorts) []datapath.PortForward { return p.Services.Ports }
	if backends := followForwards(all, port, ofWorkloads); len(backends) > 0 {
		return backends
	}
	return followForwards(all, port, ofServices)
}

// followForwards follows a port through the two steps of forwarding: from the host to a network's
// uplink, and from there to the backends. forwardsOf selects the port forwards of a namespace.
func followForwards(
	all []datapath.PublishedPorts, port datapath.Port, forwardsOf func(datapath.PublishedPorts) []datapath.PortForward,
) (backends []Backend) {
	host := portsIn(all, datapath.NS{})
	for _, hop := range forwardTargets(forwardsOf(host), port) {
		uplink := datapath.Port{Proto: port.Proto, Port: hop.At.Port(), At: hop.At.Addr()}
		for _, network := range all {
			if network.NS == host.NS {
				continue
			}
			for _, b := range forwardTargets(forwardsOf(network), uplink) {
				b.Within = network.NS
				b.uplink = uplink.At
				b.allow = hop.allow
				backends = append(backends, b)
			}
		}
	}
	return backends
}

// forwardTargets returns the destinations to which the port forwards send a port's traffic.
func forwardTargets(all []datapath.PortForward, port datapath.Port) (out []Backend) {
	for _, f := range all {
		inRange := f.Port <= port.Port && port.Port < f.Port+max(1, f.Count)
		onAddress := !f.At.IsValid() || f.At.IsUnspecified() || f.At == port.At
		if f.Proto != port.Proto || !inRange || !onAddress {
			continue
		}

		for _, b := range f.To {
			to := netip.AddrPortFrom(b.At.Addr(), b.At.Port()+port.Port-f.Port)
			sameFamily := to.Addr().Is4() == port.At.Is4()
			isListed := slices.ContainsFunc(out, func(other Backend) bool { return other.At == to })
			if sameFamily && !b.Draining && !isListed {
				out = append(out, Backend{At: to, allow: f.Allow, snat: f.ForceSNAT})
			}
		}
	}
	return out
}

const backendStage = "workload"

// stages returns the stage for the port and, if it forwards to any, one for its backends.
func (p Published) stages() []tracing.Stage {
	r := EndState{Node: p.Node}
	port := r.stage("published port", fmt.Sprintf("%s forwards to a workload", p.Port))
	switch {
	case len(p.To) == 0 && p.Program != "":
		port.Found = p.Program + " listens on this port on the host"
		return []tracing.Stage{port}
	case len(p.To) == 0 && len(p.Inactive) > 0:
		found := "no active backend: " + overlay.Several(p.Inactive)
		return []tracing.Stage{faulty(port, found, shell.Command("heddle service ps %s", p.Service))}
	case len(p.To) == 0 && p.Empty != nil:
		return []tracing.Stage{p.Empty.fault(port, failure{last: p.last})}
	case len(p.To) == 0 && p.Internal != "":
		fix := shell.Command("heddle service update %s --publish-rm %s   # then publish it in a network that is not internal", p.Internal, p.Port)
		return []tracing.Stage{faulty(port, "closed, because the network of service "+p.Internal+" is internal", fix)}
	case len(p.To) == 0 && p.Unlisted != "":
		found := fmt.Sprintf("closed, because service %s opens it only on %s", p.Unlisted, overlay.Several(p.IngressNodes))
		fix := shell.Command("heddle service update %s --ingress-node %s   # or connect to a listed node",
			p.Unlisted, strings.Join(overlay.NodeNames(append([]string{p.Node}, p.IngressNodes...)), ","))
		return []tracing.Stage{faulty(port, found, fix)}
	case len(p.To) == 0:
		fix := shell.Command("heddle attach NAME --network NETWORK -p %d:PORT/%s", p.Port.Port, p.Port.Proto)
		return []tracing.Stage{faulty(port, "the port is not published, and no process on the host listens on it", fix)}
	}

	var addrs []string
	backend := r.stage(backendStage, "accepts connections")
	backend.Found = "connection accepted"
	for _, b := range p.To {
		addrs = append(addrs, b.At.String())
		if b.Err != nil {
			backend = faulty(backend, b.Err.Error(),
				shell.Command("heddle trace NAME %s --port %d/%s   # from a workload in its network", b.At.Addr(), b.At.Port(), p.Port.Proto))
		}
	}
	port.Found = "forwards to " + overlay.Several(addrs)
	if len(p.LastResorts) > 0 {
		port.Verdict = overlay.Warning
		port.Found += "; last resort: " + overlay.Several(p.LastResorts)
	}
	return []tracing.Stage{port, backend}
}
