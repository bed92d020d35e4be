//go:build linux

package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/terms"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// path is a resolved trace request: from an endpoint to another endpoint or to an external address.
type path struct {
	empty *emptyService // the destination, if it is a service without backends

	from   overlay.Endpoint
	target overlay.Endpoint
	to     tracing.End
	port   overlay.ProtoPort // the destination port
	ipv6   bool

	service *tracing.Stage // how the backend was chosen, if the destination is a service
	vip     netip.AddrPort // the service's virtual IP and port, which are tested too
	// behindVIP holds the backends that a connection to vip may reach.
	behindVIP []overlay.Endpoint

	// alternatives holds the source's other endpoints, through which it may route to external.
	alternatives []overlay.Endpoint
	anyNetwork   bool // the trace may start from another of the source's endpoints

	external netip.Addr
	node     overlay.NodeRow // the node that has the external address, or zero
	client   netip.Addr      // an external client of that node; replaces from

	floating *overlay.FloatingAddress // set if external is a floating IP; node is then found later

	isUnknownName bool // nothing in the source's networks has the name of the destination
}

func (p path) source() tracing.End {
	return tracing.End{
		Name: p.from.Name, Node: p.from.NodeName, Addr: address(p.from, p.ipv6),
	}
}

// resolve looks up both ends of a request in this node's view of the cluster.
func resolve(view overlay.Copy, floating []overlay.FloatingAddress, r tracing.Request) (p path, err error) {
	p.port = r.Port
	if at, err := netip.ParseAddrPort(r.To); err == nil {
		r.To = at.Addr().String()
		p.port = overlay.ProtoPort{Proto: cmp.Or(p.port.Proto, "tcp"), Port: at.Port()}
	}

	from := naming.Match(inNetwork(view.Endpoints, r.Network), r.From)
	if len(from) == 0 {
		from = attachedHosts(inNetwork(view.Endpoints, r.Network), r.From)
	}
	if len(from) == 0 {
		p.client, _ = netip.ParseAddr(r.From)
		if p.client.IsValid() {
			err := p.setIngress(view.Nodes, floating, r.To)
			return p, err
		}
		return p, overlay.Errorf(overlay.NotFound, "workload %s not found%s; list workloads with `heddle endpoint ls`", r.From, networkSuffix(r.Network))
	}
	from = preferLocal(view.Nodes, from)
	if sources, named := servicesNamed(view, from, r.To); len(named) > 0 && named[0].IsExternal() {
		r.To = p.chooseExternal(sources[0], named[0]).String()
	}
	if found, err := p.setInternal(view, from, r); found {
		return p, err
	}

	elsewhere := naming.Match(view.Endpoints, r.To)
	if len(elsewhere) > 0 && !hidesNode(view.Nodes, elsewhere, r.To) {
		p.from, p.alternatives, p.isUnknownName = from[0], from[1:], true
		return p, errNoCommonNetwork(r, from, elsewhere)
	}

	if err := naming.CheckUnique(r.From, from); err != nil {
		return p, err
	}
	p.from, p.alternatives = from[0], from[1:]
	p.anyNetwork = r.Network == "" && (len(from) > 1 || r.From == p.from.Name)
	p.setExternal(view.Nodes, floating, r.To)
	if p.isUnknownName = !p.external.IsValid(); p.isUnknownName {
		return p, overlay.Errorf(overlay.NotFound, "%s is not a node, or a workload or service in a network of %s; for an external host, use its IP address", r.To, r.From)
	}
	isInSubnet := p.from.IPv4.Contains(p.external) || p.from.IPv6.Contains(p.external)
	if p.from.Host && !isInSubnet {
		return p, overlay.Errorf(overlay.Unsupported, "cannot trace from %s to %s: an attached host reaches that address by its own routes, not through network %s; use ping or traceroute on %s", r.From, r.To, p.from.NetworkName, p.from.NodeName)
	}
	p.to.Addr = p.external
	p.ipv6 = p.external.Is6()
	return p, nil
}

// errNoCommonNetwork returns the error for a destination whose name only workloads of other networks have.
// Joining one is advised only for the workload that was asked for, and never across projects.
func errNoCommonNetwork(r tracing.Request, from, elsewhere []overlay.Endpoint) error {
	to := elsewhere[0]
	isAlias := to.Name != r.To && slices.ContainsFunc(to.Aliases, func(a string) bool { return strings.EqualFold(a, r.To) })
	isSameProject := projectOf(to) == projectOf(from[0])
	isMeant := isSameProject && (!isAlias || projectOf(to) != "") && naming.CheckUnique(r.To, elsewhere) == nil

	remedy := "use `heddle attach` to attach one to the other's network"
	if !isMeant {
		remedy = fmt.Sprintf("that may be another project's, so start the %s that belongs in %s", r.To, overlay.Several(networks(from)))
	}
	return overlay.Errorf(overlay.NotFound, "%s (in %s) and %s (in %s) have no network in common; %s",
		r.From, overlay.Several(networks(from)), r.To, overlay.Several(networks(elsewhere)), remedy)
}

// preferLocal returns the endpoints of one replica on this node, if a source has matched several workloads
// that are all in the same networks. Otherwise it returns all matches.
func preferLocal(nodes []overlay.NodeRow, matches []overlay.Endpoint) []overlay.Endpoint {
	self := slices.IndexFunc(nodes, func(n overlay.NodeRow) bool { return n.Self })
	i := slices.IndexFunc(matches, func(e overlay.Endpoint) bool { return self >= 0 && e.Node == nodes[self].ID })
	if i < 0 {
		return matches
	}

	local := slices.DeleteFunc(slices.Clone(matches), func(e overlay.Endpoint) bool { return naming.Label(e) != naming.Label(matches[i]) })
	if areReplicas := len(sharingNetwork(matches, local)) == len(matches); !areReplicas {
		return matches
	}
	return local
}

// attachedHosts returns the host's own endpoints on the node that ref names, or on all nodes if ref is
// "host".
func attachedHosts(all []overlay.Endpoint, ref string) (out []overlay.Endpoint) {
	for _, e := range all {
		if e.Host && (ref == e.NodeName || ref == string(overlay.SelectHost)) {
			out = append(out, e)
		}
	}
	return out
}

// setInternal sets the ends to one of the endpoints in from, and to a workload or service in its
// network. It reports whether there is one. A name is ambiguous only if several of its workloads share
// a network with the other end.
func (p *path) setInternal(view overlay.Copy, from []overlay.Endpoint, r tracing.Request) (found bool, _ error) {
	neighbors := sharingNetwork(view.Endpoints, from)
	targets := naming.MatchInNetworks(neighbors, r.To, view.Networks...)
	if hidesNode(view.Nodes, targets, r.To) {
		targets = nil
	}

	sources, services := servicesNamed(view, from, r.To)

	// As in DNS, a service takes precedence over aliases and over replicas of the same name.
	namesOneWorkload := len(targets) > 0 && targets[0].Name == r.To && naming.CheckUnique(r.To, targets) == nil
	if len(services) > 0 && !namesOneWorkload {
		return true, cmp.Or(naming.CheckUnique(r.From, sources), p.chooseBackend(sources[0], services[0], view.Endpoints))
	}
	if len(targets) == 0 {
		return false, nil
	}

	sources = sharingNetwork(from, targets)
	if err := cmp.Or(naming.CheckUnique(r.From, sources), naming.CheckUnique(r.To, targets)); err != nil {
		return true, err
	}

	target := inNetwork(targets, string(sources[0].NetworkID))[0]
	if target.ID == sources[0].ID {
		return true, overlay.Errorf(overlay.Invalid, "%s and %s are the same workload; choose another destination", r.From, r.To)
	}
	p.setEndpoints(sources[0], target)
	return true, nil
}

// servicesNamed returns the services that ref means in the networks of from, each with its source.
func servicesNamed(view overlay.Copy, from []overlay.Endpoint, ref string) (sources []overlay.Endpoint, named []overlay.ServiceRow) {
	isHidden := func(s overlay.ServiceRow) bool { return len(inNetwork(from, string(s.NetworkID))) == 0 }
	matches := naming.MatchServices(slices.DeleteFunc(slices.Clone(view.Services), isHidden), ref)
	for _, f := range from {
		for _, s := range matches {
			if s.NetworkID == f.NetworkID {
				sources = append(sources, f)
				named = append(named, s)
			}
		}
	}
	return sources, named
}

// chooseExternal returns an external service's first address in a family that the source has.
func (p *path) chooseExternal(from overlay.Endpoint, s overlay.ServiceRow) netip.Addr {
	isUsable := func(a netip.Addr) bool { return address(from, a.Is6()).IsValid() }
	chosen := s.External[max(0, slices.IndexFunc(s.External, isUsable))]
	if p.port.Port == 0 && len(s.Ports) > 0 {
		p.port = overlay.ProtoPort{Proto: s.Ports[0].Proto, Port: s.Ports[0].Port}
	}

	p.service = &tracing.Stage{
		Name: "service", Node: from.NodeName, Verdict: overlay.Good, Probe: tracing.Arrived,
		Wanted: "an address",
		Found:  fmt.Sprintf("%s is external: %s, one of %d", s.Name, chosen, len(s.External)),
	}
	return chosen
}

// sharingNetwork returns those of the endpoints that are in a network with one of the others.
func sharingNetwork(endpoints, others []overlay.Endpoint) []overlay.Endpoint {
	return slices.DeleteFunc(slices.Clone(endpoints), func(e overlay.Endpoint) bool {
		return len(inNetwork(others, string(e.NetworkID))) == 0
	})
}

// hidesNode reports whether ref is a node's name, and has matched endpoints by something other than
// their exact name.
func hidesNode(nodes []overlay.NodeRow, matches []overlay.Endpoint, ref string) bool {
	return len(matches) > 0 && matches[0].Name != ref &&
		slices.ContainsFunc(nodes, func(n overlay.NodeRow) bool { return n.Name == ref })
}

// setExternal sets the destination to an external address, a node's address or a floating IP.
func (p *path) setExternal(nodes []overlay.NodeRow, floating []overlay.FloatingAddress, to string) {
	p.to = tracing.End{Name: to}
	p.external, _ = netip.ParseAddr(to)
	if i := slices.IndexFunc(floating, func(f overlay.FloatingAddress) bool { return f.Address == p.external }); i >= 0 {
		p.floating = &floating[i]
	}

	for _, n := range nodes {
		at, _ := netip.ParseAddrPort(n.Addr)
		hasAddr := at.Addr().IsValid() && at.Addr() == p.external
		if n.Name == to || hasAddr {
			p.node = n
			p.external = at.Addr()
			p.to.Node = n.Name
		}
	}
}

// setIngress sets the destination of an external client, which must be a port on a node or on a
// floating IP.
func (p *path) setIngress(nodes []overlay.NodeRow, floating []overlay.FloatingAddress, to string) error {
	p.setExternal(nodes, floating, to)
	inCluster := p.node.ID != "" || p.floating != nil
	if !inCluster || p.port.Port == 0 {
		return overlay.Errorf(overlay.NotFound, "workload %s not found; to trace from an external client, run `heddle trace %[1]s NODE --port PORT`, with the name of a node or a floating IP", p.client)
	}

	p.ipv6 = p.client.Is6()
	switch {
	case p.external.Is6() == p.ipv6:
		p.to.Addr = p.external
	case p.floating != nil:
		return overlay.Errorf(overlay.Invalid, "client %s cannot reach floating IP %s; use two IPv4 or two IPv6 addresses", p.client, p.external)
	case p.ipv6: // the node's address in the client's family is unknown here
		p.external = netip.IPv6Unspecified()
	default:
		p.external = netip.IPv4Unspecified()
	}
	return nil
}

// setEndpoints sets the ends to two endpoints in the same network.
func (p *path) setEndpoints(from, to overlay.Endpoint) {
	p.from, p.target = from, to
	p.ipv6 = !from.IPv4.IsValid() || !to.IPv4.IsValid()
	p.to = tracing.End{Name: to.Name, Node: to.NodeName, Addr: address(to, p.ipv6)}
}

// chooseBackend sets the destination to a service's first active backend and its target port.
func (p *path) chooseBackend(from overlay.Endpoint, s overlay.ServiceRow, all []overlay.Endpoint) error {
	p.from = from
	p.to = tracing.End{Name: s.Name}
	port, hasPort := servicePort(s, p.port)
	if !hasPort && p.port.Port != 0 {
		return overlay.Errorf(overlay.NotFound, "service %s has no port %s; add it with `heddle service update %s --port-add %[2]s`", s.Name, p.port, shell.Quote(s.Name))
	}

	stage := tracing.Stage{
		Name:    "service",
		Node:    from.NodeName,
		Wanted:  "an active backend",
		Verdict: overlay.Good,
		Probe:   tracing.Arrived,
	}
	p.service = &stage

	var inactive []string
	for _, b := range backendsInOrder(s, from.ID) {
		i := slices.IndexFunc(all, func(e overlay.Endpoint) bool { return e.ID == b.Endpoint })
		if !b.Used || i < 0 {
			inactive = append(inactive, describeInactive(b))
			continue
		}

		p.setEndpoints(from, all[i])
		if hasPort {
			p.port = overlay.ProtoPort{Proto: port.Proto, Port: port.Target}
			p.setVIP(s, port, all)
		}
		stage.Found = fmt.Sprintf("%s on %s, one of %d", b.Workload, b.Node, len(s.Backends)) + unusedBackends(s)
		if slices.ContainsFunc(s.Backends, hasImpairedPath) {
			stage.Verdict = overlay.Warning
		}
		if b.Out != "" {
			stage.Verdict = overlay.Warning
			stage.Found += "; last resort: " + describeInactive(b)
		}
		return nil
	}

	if len(inactive) > 0 {
		stage = faulty(stage, "no active backend: "+overlay.Several(inactive), shell.Command("heddle service ps %s", s.Name))
	} else {
		p.empty = &emptyService{id: s.ID, network: s.Network, name: s.Name}
	}
	return nil
}

// servicePort returns the service's entry for the requested port or, if that is zero, its first port.
func servicePort(s overlay.ServiceRow, requested overlay.ProtoPort) (_ overlay.ServicePort, ok bool) {
	spec := overlay.ServiceSpec{Ports: s.Ports, Publish: s.Publish}
	for _, port := range spec.KnownPorts() {
		if requested.Port == 0 || (port.Proto == requested.Proto && port.Port == requested.Port) {
			return port, true
		}
	}

	allPorts := overlay.ServicePort{Proto: requested.Proto, Port: overlay.AnyPort}
	if requested.Port != 0 && slices.Contains(spec.VirtualPorts(), allPorts) {
		return overlay.ServicePort{Proto: requested.Proto, Port: requested.Port, Target: requested.Port}, true
	}
	return overlay.ServicePort{}, false
}

// backendsInOrder returns a service's backends with the source last, because the path to another
// backend says more than the one to the source itself.
func backendsInOrder(s overlay.ServiceRow, source overlay.EndpointID) []overlay.BackendRow {
	i := slices.IndexFunc(s.Backends, func(b overlay.BackendRow) bool { return b.Endpoint == source })
	if i < 0 {
		return s.Backends
	}
	return slices.Concat(s.Backends[:i], s.Backends[i+1:], s.Backends[i:i+1])
}

// unusedBackends returns a clause that says why backends of a service are inactive, or "" if none is.
func unusedBackends(s overlay.ServiceRow) string {
	var inactive []string
	for _, b := range s.Backends {
		if !b.Used {
			inactive = append(inactive, describeInactive(b))
		}
	}
	if len(inactive) == 0 {
		return ""
	}
	return "; " + overlay.Several(inactive)
}

// hasImpairedPath reports whether probes have given a reason why a backend is unreachable.
func hasImpairedPath(b overlay.BackendRow) bool {
	return b.Out == string(services.Suspended) && b.Detail != ""
}

func describeInactive(b overlay.BackendRow) string {
	text := fmt.Sprintf("%s on %s is %s", b.Workload, b.Node, terms.BackendState.Text(b.Out))
	if b.Detail != "" {
		text += " (" + b.Detail + ")"
	}
	return text
}

// setVIP adds a test of the service's virtual IP, if it has one and the port is TCP.
func (p *path) setVIP(s overlay.ServiceRow, port overlay.ServicePort, all []overlay.Endpoint) {
	for _, a := range s.VIPs {
		if port.Proto == "tcp" && a.Is6() == p.ipv6 {
			p.vip = netip.AddrPortFrom(a, port.Port)
		}
	}
	if !p.vip.IsValid() {
		return
	}

	isActive := map[overlay.EndpointID]bool{}
	for _, b := range s.Backends {
		isActive[b.Endpoint] = b.Used
	}
	p.behindVIP = slices.DeleteFunc(slices.Clone(all), func(e overlay.Endpoint) bool { return !isActive[e.ID] })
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
