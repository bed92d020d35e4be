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

// way is what is to be traced: from an endpoint to another one, or to an address outside.
type way struct {
	from  overlay.Endpoint
	other overlay.Endpoint
	to    tracing.End
	port  overlay.ProtoPort // at the other end
	six   bool

	service *tracing.Stage // how the other was chosen, where a service was asked for
	via     netip.AddrPort // by which it is reached, too

	outside netip.Addr
	node    overlay.NodeRow // whose address that is; zero: nobody's of the cluster
	client  netip.Addr      // who calls that node from outside, in place of from
}

func (w way) beginning() tracing.End {
	return tracing.End{
		Name: w.from.Name, Node: w.from.NodeName, Addr: address(w.from, w.six),
	}
}

// find finds both ends by what is known on this node.
func find(known overlay.Copy, r tracing.Request) (w way, err error) {
	w.port = r.Port
	if at, err := netip.ParseAddrPort(r.To); err == nil {
		r.To = at.Addr().String()
		w.port = overlay.ProtoPort{Proto: cmp.Or(w.port.Proto, "tcp"), Port: at.Port()}
	}
	from := named(known.Endpoints, r.From, r.Network)
	if len(from) == 0 {
		if w.client, _ = netip.ParseAddr(r.From); w.client.IsValid() {
			err := w.call(known.Nodes, r.To)
			return w, err
		}
		return w, overlay.Errorf(overlay.NotFound, "there is no workload %s%s; `heddle endpoint ls` lists those that there are", r.From, in(r.Network))
	}
	w.from = from[0]
	others := named(known.Endpoints, r.To, "")
	for _, f := range from {
		for _, o := range others {
			if o.ID == f.ID {
				return w, overlay.Errorf(overlay.Invalid,
					"%s and %s are one workload; name another one", r.From, r.To)
			}
			if o.NetworkID == f.NetworkID {
				w.lead(f, o)
				return w, nil
			}
		}
		for _, s := range known.Services {
			if s.NetworkID == f.NetworkID && isCalled(s, r.To) {
				return w, w.choose(f, s, known.Endpoints)
			}
		}
	}
	if len(others) > 0 {
		return w, overlay.Errorf(overlay.NotFound, "%s is in network %s, and %s in %s: they have none in common; `heddle attach` brings one into the other's", r.From,
			overlay.Several(networks(from)), r.To, overlay.Several(networks(others)))
	}
	w.leave(known.Nodes, r.To)
	if !w.outside.IsValid() {
		return w, overlay.Errorf(overlay.NotFound, "%s is no workload or service of a network that %s is in, and no node; of what is outside, give the address", r.To, r.From)
	}
	w.to.Addr, w.six = w.outside, w.outside.Is6()
	return w, nil
}

// leave has the way go to an address, or to that of a node.
func (w *way) leave(nodes []overlay.NodeRow, to string) {
	w.to = tracing.End{Name: to}
	w.outside, _ = netip.ParseAddr(to)
	for _, n := range nodes {
		at, _ := netip.ParseAddrPort(n.Addr)
		if n.Name == to || at.Addr().IsValid() && at.Addr() == w.outside {
			w.node, w.outside, w.to.Node = n, at.Addr(), n.Name
		}
	}
}

// call has the way go from the client to a port of a node.
func (w *way) call(nodes []overlay.NodeRow, to string) error {
	if w.leave(nodes, to); w.node.ID == "" || w.port.Port == 0 {
		return overlay.Errorf(overlay.NotFound, "there is no workload %s; for a client outside, name what it calls: `heddle trace %[1]s NODE --port PORT`", w.client)
	}
	switch w.six = w.client.Is6(); {
	case w.outside.Is6() == w.six:
		w.to.Addr = w.outside
	case w.six: // the node's address of the other family is not known here
		w.outside = netip.IPv6Unspecified()
	default:
		w.outside = netip.IPv4Unspecified()
	}
	return nil
}

// lead has the way go between two endpoints of a network.
func (w *way) lead(from, to overlay.Endpoint) {
	w.from, w.other = from, to
	w.six = !from.IPv4.IsValid() || !to.IPv4.IsValid()
	w.to = tracing.End{Name: to.Name, Node: to.NodeName, Addr: address(to, w.six)}
}

// choose takes the first backend of a service that is in rotation, and the port where it listens.
func (w *way) choose(from overlay.Endpoint, s overlay.ServiceRow, all []overlay.Endpoint) error {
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
		return overlay.Errorf(overlay.NotFound, "the service %s has no port %s; `heddle service update %[1]s --port-add %[2]s` gives it one", s.Name, w.port)
	}
	stage := tracing.Stage{
		Name: "service", Node: from.NodeName, Wanted: "a backend in rotation", Found: "it has none",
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
		w.lead(from, all[e])
		if i >= 0 {
			w.port = overlay.ProtoPort{Proto: ports[i].Proto, Port: ports[i].Target}
			w.reach(s, ports[i])
		}
		stage.Verdict, stage.Mend = overlay.Good, ""
		stage.Found = fmt.Sprintf("%s on %s, one of %d", b.Workload, b.Node, len(s.Backends))
		return nil
	}
	if len(out) > 0 {
		stage.Found = "none is: " + overlay.Several(out)
		stage.Mend = "heddle service ps " + s.Name
	}
	return nil
}

// reach has the service's own address tried, too, where it has one.
func (w *way) reach(s overlay.ServiceRow, p overlay.ServicePort) {
	for _, a := range s.VIPs {
		if p.Proto == "tcp" && a.Is6() == w.six {
			w.via = netip.AddrPortFrom(a, p.Port)
		}
	}
}

// isCalled says whether a name, an ID or an address stands for a service.
func isCalled(s overlay.ServiceRow, ref string) bool {
	a, _ := netip.ParseAddr(ref)
	return s.Name == ref || s.Network+"/"+s.Name == ref || string(s.ID) == ref ||
		a.IsValid() && slices.Contains(s.VIPs, a)
}

// named are the endpoints that a name, an ID or an address stands for.
func named(all []overlay.Endpoint, ref, network string) (out []overlay.Endpoint) {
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

func in(network string) string {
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
