//go:build linux

package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// path is a resolved trace request: from an endpoint to another endpoint or to an external address.
type path struct {
	from   overlay.Endpoint
	target overlay.Endpoint
	to     tracing.End
	port   overlay.ProtoPort // the destination port
	ipv6   bool

	service *tracing.Stage // how the backend was chosen, if the destination is a service
	vip     netip.AddrPort // the service's virtual IP and port, which are tested too

	external netip.Addr
	node     overlay.NodeRow // the node that has the external address, or zero
	client   netip.Addr      // an external client of that node; replaces from

	floating *overlay.FloatingAddress // set if external is a floating IP; node is then found later
}

func (w path) source() tracing.End {
	return tracing.End{
		Name: w.from.Name, Node: w.from.NodeName, Addr: address(w.from, w.ipv6),
	}
}

// resolve looks up both ends of a request in this node's view of the cluster.
func resolve(known overlay.Copy, floating []overlay.FloatingAddress, r tracing.Request) (w path, err error) {
	w.port = r.Port
	if at, err := netip.ParseAddrPort(r.To); err == nil {
		r.To = at.Addr().String()
		w.port = overlay.ProtoPort{Proto: cmp.Or(w.port.Proto, "tcp"), Port: at.Port()}
	}
	from := matchingEndpoints(known.Endpoints, r.From, r.Network)
	if len(from) == 0 {
		if w.client, _ = netip.ParseAddr(r.From); w.client.IsValid() {
			err := w.setIngress(known.Nodes, floating, r.To)
			return w, err
		}
		return w, overlay.Errorf(overlay.NotFound, "workload %s not found%s; list workloads with `heddle endpoint ls`", r.From, networkSuffix(r.Network))
	}
	w.from = from[0]
	others := matchingEndpoints(known.Endpoints, r.To, "")
	for _, f := range from {
		for _, o := range others {
			if o.ID == f.ID {
				return w, overlay.Errorf(overlay.Invalid,
					"%s and %s are the same workload; choose another destination", r.From, r.To)
			}
			if o.NetworkID == f.NetworkID {
				w.setEndpoints(f, o)
				return w, nil
			}
		}
		for _, s := range known.Services {
			if s.NetworkID == f.NetworkID && matchesService(s, r.To) {
				return w, w.chooseBackend(f, s, known.Endpoints)
			}
		}
	}
	if len(others) > 0 {
		return w, overlay.Errorf(overlay.NotFound, "%s (in %s) and %s (in %s) have no network in common; use `heddle attach` to attach one to the other's network", r.From,
			overlay.Several(networks(from)), r.To, overlay.Several(networks(others)))
	}
	w.setExternal(known.Nodes, floating, r.To)
	if !w.external.IsValid() {
		return w, overlay.Errorf(overlay.NotFound, "%s is not a node, or a workload or service in a network of %s; for an external host, use its IP address", r.To, r.From)
	}
	w.to.Addr, w.ipv6 = w.external, w.external.Is6()
	return w, nil
}

// setExternal sets the destination to an external address, a node's address or a floating IP.
func (w *path) setExternal(nodes []overlay.NodeRow, floating []overlay.FloatingAddress, to string) {
	w.to = tracing.End{Name: to}
	w.external, _ = netip.ParseAddr(to)
	if i := slices.IndexFunc(floating, func(f overlay.FloatingAddress) bool { return f.Address == w.external }); i >= 0 {
		w.floating = &floating[i]
	}
	for _, n := range nodes {
		at, _ := netip.ParseAddrPort(n.Addr)
		if n.Name == to || at.Addr().IsValid() && at.Addr() == w.external {
			w.node, w.external, w.to.Node = n, at.Addr(), n.Name
		}
	}
}

// setIngress sets the destination of an external client, which must be a port on a node or on a
// floating IP.
func (w *path) setIngress(nodes []overlay.NodeRow, floating []overlay.FloatingAddress, to string) error {
	if w.setExternal(nodes, floating, to); w.node.ID == "" && w.floating == nil || w.port.Port == 0 {
		return overlay.Errorf(overlay.NotFound, "workload %s not found; to trace from an external client, run `heddle trace %[1]s NODE --port PORT`, with the name of a node or a floating IP", w.client)
	}
	switch w.ipv6 = w.client.Is6(); {
	case w.external.Is6() == w.ipv6:
		w.to.Addr = w.external
	case w.floating != nil:
		return overlay.Errorf(overlay.Invalid, "client %s cannot reach floating IP %s; use two IPv4 or two IPv6 addresses", w.client, w.external)
	case w.ipv6: // the node's address in the client's family is unknown here
		w.external = netip.IPv6Unspecified()
	default:
		w.external = netip.IPv4Unspecified()
	}
	return nil
}

// setEndpoints sets the ends to two endpoints in the same network.
func (w *path) setEndpoints(from, to overlay.Endpoint) {
	w.from, w.target = from, to
	w.ipv6 = !from.IPv4.IsValid() || !to.IPv4.IsValid()
	w.to = tracing.End{Name: to.Name, Node: to.NodeName, Addr: address(to, w.ipv6)}
}

// chooseBackend sets the destination to a service's first active backend and its target port.
func (w *path) chooseBackend(from overlay.Endpoint, s overlay.ServiceRow, all []overlay.Endpoint) error {
	w.from, w.to = from, tracing.End{Name: s.Name}
	spec := overlay.ServiceSpec{Ports: s.Ports, Publish: s.Publish}
	ports := spec.KnownPorts()
	if w.port.Port != 0 && slices.Contains(spec.VirtualPorts(),
		overlay.ServicePort{Proto: w.port.Proto, Port: overlay.AnyPort}) {
		ports = append(ports,
			overlay.ServicePort{Proto: w.port.Proto, Port: w.port.Port, Target: w.port.Port})
	}
	i := slices.IndexFunc(ports, func(p overlay.ServicePort) bool {
		return w.port.Port == 0 || p.Proto == w.port.Proto && p.Port == w.port.Port
	})
	if i < 0 && w.port.Port != 0 {
		return overlay.Errorf(overlay.NotFound, "service %s has no port %s; add it with `heddle service update %[1]s --port-add %[2]s`", s.Name, w.port)
	}
	stage := tracing.Stage{
		Name: "service", Node: from.NodeName, Wanted: "an active backend", Found: "no backends",
		Verdict: overlay.Problem, Probe: tracing.Arrived,
		Mend: fmt.Sprintf("heddle attach NAME --network %s --service %s", s.Network, s.Name),
	}
	w.service = &stage
	var out []string
	for _, b := range s.Backends {
		e := slices.IndexFunc(all, func(e overlay.Endpoint) bool { return e.ID == b.Endpoint })
		if !b.Used || e < 0 {
			why := strings.TrimSuffix(fmt.Sprintf("%s on %s is %s (%s)", b.Workload, b.Node, b.Out,
				b.Detail), " ()")
			out = append(out, why)
			continue
		}
		w.setEndpoints(from, all[e])
		if i >= 0 {
			w.port = overlay.ProtoPort{Proto: ports[i].Proto, Port: ports[i].Target}
			w.setVIP(s, ports[i])
		}
		stage.Verdict, stage.Mend = overlay.Good, ""
		stage.Found = fmt.Sprintf("%s on %s, one of %d", b.Workload, b.Node, len(s.Backends))
		return nil
	}
	if len(out) > 0 {
		stage.Found = "no active backend: " + overlay.Several(out)
		stage.Mend = "heddle service ps " + s.Name
	}
	return nil
}

// setVIP adds a test of the service's virtual IP, if it has one and the port is TCP.
func (w *path) setVIP(s overlay.ServiceRow, p overlay.ServicePort) {
	for _, a := range s.VIPs {
		if p.Proto == "tcp" && a.Is6() == w.ipv6 {
			w.vip = netip.AddrPortFrom(a, p.Port)
		}
	}
}

// matchesService reports whether ref is the service's name, ID or virtual IP.
func matchesService(s overlay.ServiceRow, ref string) bool {
	a, _ := netip.ParseAddr(ref)
	return s.Name == ref || s.Network+"/"+s.Name == ref || string(s.ID) == ref ||
		a.IsValid() && slices.Contains(s.VIPs, a)
}

// matchingEndpoints returns the endpoints whose name, ID or address is ref, optionally in one
// network.
func matchingEndpoints(all []overlay.Endpoint, ref, network string) (out []overlay.Endpoint) {
	a, _ := netip.ParseAddr(ref)
	for _, e := range all {
		if (e.Name == ref || string(e.ID) == ref ||
			a.IsValid() && (e.IPv4.Addr() == a || e.IPv6.Addr() == a)) &&
			(network == "" || network == e.NetworkName || network == string(e.NetworkID)) {
			out = append(out, e)
		}
	}
	return out
}

func networkSuffix(network string) string {
	if network == "" {
		return ""
	}
	return " in network " + network
}

func networks(all []overlay.Endpoint) (names []string) {
	for _, e := range all {
		names = append(names, e.NetworkName)
	}
	return names
}
