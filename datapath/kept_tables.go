package datapath

import (
	"maps"
	"net/netip"
	"slices"
)

// KeptAddr is an address of an endpoint on an unknown node. Only the installed elements of a table say what
// the endpoint's tags entitle it to, so those stay while the table's rules mean the same.
type KeptAddr struct {
	MAC MAC
	IP  netip.Addr
}

// completeTables tells the tables of c about the kept endpoints. c.Tables must not be shared.
func (k *kept) completeTables(c *Config) {
	if len(k.holders) == 0 {
		return
	}

	var tagged []KeptAddr
	for _, n := range k.neighbors {
		if !k.holders[n.MAC].TagsChanged {
			tagged = append(tagged, KeptAddr{n.MAC, n.IP})
		}
	}
	editTable(c, k.Device.NS, func(p *Policy) { p.Kept = tagged })
	editTable(c, k.Device.NS, func(e *EgressIPs) { e.Kept = tagged })

	editTable(c, k.Device.VXLAN.Underlay, func(f *Allowlist) {
		f.Allowed = slices.Clip(f.Allowed)
		for _, vtep := range slices.SortedFunc(maps.Keys(k.unlistedVTEPs), netip.Addr.Compare) {
			f.Allowed = append(f.Allowed, Allow{Source: vtep, VNI: k.Device.VXLAN.VNI})
		}
	})
	editTable(c, k.Device.NS, func(inner *PublishedPorts) {
		editTable(c, NS{}, func(host *PublishedPorts) { k.completePorts(host, inner) })
	})
}

// editTable replaces a namespace's table of one type, if it has one, with an edited copy.
func editTable[T Table](c *Config, ns NS, edit func(*T)) {
	if t, exists := TableIn[T](c, ns); exists {
		edit(&t)
		c.PutTable(t)
	}
}

// completePorts adds the kept backends to the inherited ports. A route shows that an endpoint backs one of
// the network's ingress ports, but not which, so each port gets all of them as candidates.
func (k *kept) completePorts(host, inner *PublishedPorts) {
	holderOf := k.Unknown.index()
	var candidates []netip.Addr
	for _, r := range k.routes {
		if a := r.Prefix.Addr(); holderOf(a) != nil {
			candidates = append(candidates, a)
		}
	}

	inner.Services.Sources = slices.Clip(inner.Services.Sources)
	for _, a := range candidates {
		for _, source := range inner.Ingress.Self {
			if source.Is4() == a.Is4() {
				inner.Services.Sources = append(inner.Services.Sources, SNAT{Backend: a, Source: source})
			}
		}
	}

	hostPorts, innerPorts := newPortList(host.Services.Ports), newPortList(inner.Services.Ports)
	for _, port := range k.Ports {
		forward := innerPorts.find(port.Inner)
		backends := port.keptBackends(forward.To, candidates, holderOf)
		if len(backends) == 0 {
			continue
		}
		forward.To = slices.Concat(forward.To, backends)
		innerPorts.put(forward)
		hostPorts.put(port.Host)
	}
	host.Services.Ports, inner.Services.Ports = hostPorts.ports, innerPorts.ports
}

// keptBackends returns the backends to add to the port's known ones.
func (p InheritedPort) keptBackends(
	known []Backend, candidates []netip.Addr, holderOf func(netip.Addr) *UnknownNode,
) (backends []Backend) {
	hasKnownBackend := slices.ContainsFunc(known, func(b Backend) bool { return !b.Draining })
	for _, a := range candidates {
		if node := holderOf(a); a.Is4() == p.Inner.At.Is4() && node.keepsFlows(p.Inner.Proto, hasKnownBackend) {
			at := netip.AddrPortFrom(a, p.Target)
			backends = append(backends, Backend{At: at, Draining: true, Kept: node.serves(hasKnownBackend)})
		}
	}
	return backends
}

// portList is a copy of a list of port forwards, with an index.
type portList struct {
	ports []PortForward
	index map[Frontend]int
}

func newPortList(ports []PortForward) *portList {
	l := &portList{ports: slices.Clone(ports), index: make(map[Frontend]int, len(ports))}
	for i, p := range slices.Backward(ports) {
		l.index[p.frontend()] = i
	}
	return l
}

// find returns the listed forward with the frontend of p, or else p.
func (l *portList) find(p PortForward) PortForward {
	if i, listed := l.index[p.frontend()]; listed {
		return l.ports[i]
	}
	return p
}

// put adds p, or replaces the forward with its frontend.
func (l *portList) put(p PortForward) {
	if i, listed := l.index[p.frontend()]; listed {
		l.ports[i] = p
		return
	}
	l.index[p.frontend()], l.ports = len(l.ports), append(l.ports, p)
}
