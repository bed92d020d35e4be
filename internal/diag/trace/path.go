//go:build linux

package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/terms"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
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
	// behindVIP holds the backends that a connection to vip may reach.
	behindVIP []overlay.Endpoint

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

	from := naming.Match(inNetwork(known.Endpoints, r.Network), r.From)
	if len(from) == 0 {
		if w.client, _ = netip.ParseAddr(r.From); w.client.IsValid() {
			err := w.setIngress(known.Nodes, floating, r.To)
			return w, err
		}
		return w, overlay.Errorf(overlay.NotFound, "workload %s not found%s; list workloads with `heddle endpoint ls`", r.From, networkSuffix(r.Network))
	}
	if found, err := w.setInternal(known, from, r); found {
		return w, err
	}

	others := naming.Match(known.Endpoints, r.To)
	if len(others) > 0 && !hidesNode(known.Nodes, others, r.To) {
		return w, overlay.Errorf(overlay.NotFound, "%s (in %s) and %s (in %s) have no network in common; use `heddle attach` to attach one to the other's network", r.From,
			overlay.Several(networks(from)), r.To, overlay.Several(networks(others)))
	}
	if err := naming.CheckUnique(r.From, from); err != nil {
		return w, err
	}
	w.from = from[0]
	w.setExternal(known.Nodes, floating, r.To)
	if !w.external.IsValid() {
		return w, overlay.Errorf(overlay.NotFound, "%s is not a node, or a workload or service in a network of %s; for an external host, use its IP address", r.To, r.From)
	}
	w.to.Addr, w.ipv6 = w.external, w.external.Is6()
	return w, nil
}

// setInternal sets the ends to one of the endpoints in from, and to a workload or service in its
// network. It reports whether there is one. A name is ambiguous only if several of its workloads share
// a network with the other end.
func (w *path) setInternal(known overlay.Copy, from []overlay.Endpoint, r tracing.Request) (found bool, _ error) {
	in := func(id overlay.NetworkID) []overlay.Endpoint { return inNetwork(from, string(id)) }
	neighbors := slices.DeleteFunc(slices.Clone(known.Endpoints), func(e overlay.Endpoint) bool { return len(in(e.NetworkID)) == 0 })
	targets := naming.Match(neighbors, r.To)
	if hidesNode(known.Nodes, targets, r.To) {
		targets = nil
	}

	var sources []overlay.Endpoint
	var services []overlay.ServiceRow
	for _, f := range from {
		for _, s := range known.Services {
			if s.NetworkID == f.NetworkID && naming.IsService(s, r.To) {
				sources, services = append(sources, f), append(services, s)
			}
		}
	}
	// As in DNS, a service takes precedence over aliases and over replicas of the same name.
	namesOneWorkload := len(targets) > 0 && targets[0].Name == r.To && naming.CheckUnique(r.To, targets) == nil
	if len(services) > 0 && !namesOneWorkload {
		return true, cmp.Or(naming.CheckUnique(r.From, sources), w.chooseBackend(sources[0], services[0], known.Endpoints))
	}
	if len(targets) == 0 {
		return false, nil
	}

	sources = slices.DeleteFunc(slices.Clone(from), func(f overlay.Endpoint) bool { return len(inNetwork(targets, string(f.NetworkID))) == 0 })
	if err := cmp.Or(naming.CheckUnique(r.From, sources), naming.CheckUnique(r.To, targets)); err != nil {
		return true, err
	}
	target := inNetwork(targets, string(sources[0].NetworkID))[0]
	if target.ID == sources[0].ID {
		return true, overlay.Errorf(overlay.Invalid, "%s and %s are the same workload; choose another destination", r.From, r.To)
	}
	w.setEndpoints(sources[0], target)
	return true, nil
}

// hidesNode reports whether ref is a node's name, and has matched endpoints by something other than
// their exact name.
func hidesNode(nodes []overlay.NodeRow, matches []overlay.Endpoint, ref string) bool {
	return len(matches) > 0 && matches[0].Name != ref &&
		slices.ContainsFunc(nodes, func(n overlay.NodeRow) bool { return n.Name == ref })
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

	// The path to another backend says more than the one to the source itself.
	backends := slices.Clone(s.Backends)
	if self := slices.IndexFunc(backends, func(b overlay.BackendRow) bool { return b.Endpoint == from.ID }); self >= 0 {
		backends = append(slices.Delete(backends, self, self+1), s.Backends[self])
	}

	var out []string
	for _, b := range backends {
		e := slices.IndexFunc(all, func(e overlay.Endpoint) bool { return e.ID == b.Endpoint })
		if !b.Used || e < 0 {
			why := strings.TrimSuffix(fmt.Sprintf("%s on %s is %s (%s)", b.Workload, b.Node,
				terms.BackendState.Text(b.Out), b.Detail), " ()")
			out = append(out, why)
			continue
		}
		w.setEndpoints(from, all[e])
		if i >= 0 {
			w.port = overlay.ProtoPort{Proto: ports[i].Proto, Port: ports[i].Target}
			w.setVIP(s, ports[i], all)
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
func (w *path) setVIP(s overlay.ServiceRow, p overlay.ServicePort, all []overlay.Endpoint) {
	for _, a := range s.VIPs {
		if p.Proto == "tcp" && a.Is6() == w.ipv6 {
			w.vip = netip.AddrPortFrom(a, p.Port)
		}
	}
	if !w.vip.IsValid() {
		return
	}

	used := map[overlay.EndpointID]bool{}
	for _, b := range s.Backends {
		used[b.Endpoint] = b.Used
	}
	w.behindVIP = slices.DeleteFunc(slices.Clone(all), func(e overlay.Endpoint) bool { return !used[e.ID] })
}

// inNetwork returns the endpoints in a network, by name or ID, or all of them if network is "".
func inNetwork(all []overlay.Endpoint, network string) (out []overlay.Endpoint) {
	for _, e := range all {
		if network == "" || network == e.NetworkName || network == string(e.NetworkID) {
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
