package plan

import (
	"cmp"
	"hash/fnv"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// PublishOwner owns the host's side of published ports.
const PublishOwner datapath.Owner = "publish"

// publishPorts returns the published ports of a network's workloads and services, and adds the host's
// side of them to host. The host DNATs each to the inner end of the uplink, and the network's
// namespace DNATs it to a local or remote workload.
func publishPorts(
	c *datapath.Config, host *datapath.PublishedPorts, v View, n Network, local []Endpoint,
) datapath.PublishedPorts {
	ns := datapath.Namespace{Name: n.NamespaceName()}.NS()
	published := datapath.PublishedPorts{
		NS:     ns,
		Owner:  datapath.Owner(n.ID),
		From:   UplinkName,
		Bridge: BridgeName,
	}
	for _, s := range n.Subnets {
		published.BackendPrefixes = append(published.BackendPrefixes, s.Prefix)
	}

	innerAddrs := uplinkInner(n)
	for _, m := range v.portMappings(n, local) {
		for _, addr := range innerAddrs {
			if m.service {
				m.addForwards(&host.Services, &published.Services, addr)
			} else {
				m.addForwards(&host.Workloads, &published.Workloads, addr)
			}
		}
	}

	published.Workloads.Sources = gatewaySNAT(n, local)
	published.Ingress = v.addReturnPaths(c, ns, n)
	published.Services.Sources = v.routeRemoteBackends(c, ns, published.Owner, n, local)
	return published
}

// portMappings returns the published ports of a network, each with its uplink port.
func (v View) portMappings(n Network, local []Endpoint) []portMapping {
	ports := workloadPorts(local)
	for _, s := range n.Services {
		ports = append(ports, v.servicePorts(s)...)
	}
	assignUplinkPorts(ports)
	return ports
}

// workloadPorts returns the ports that local endpoints publish themselves.
func workloadPorts(local []Endpoint) (ports []portMapping) {
	for _, e := range local {
		for _, port := range e.Publish {
			m := portMapping{Publish: port}
			for _, ip := range e.IPs {
				m.addBackend(datapath.Backend{At: netip.AddrPortFrom(ip, port.Target), Draining: e.Detaching}, 1)
			}
			ports = append(ports, m)
		}
	}
	return ports
}

// hostPorts returns the host's published ports. If two services with local backends publish the
// same port, the first wins. Ports that host processes listen on are not intercepted.
func hostPorts(v View, parts []*part) datapath.PublishedPorts {
	host := datapath.PublishedPorts{Owner: PublishOwner, BackendPrefixes: UplinkPools()}
	host.Workloads.Ports = concat(parts,
		func(p *part) []datapath.PortForward { return p.host.Workloads.Ports })
	for _, p := range parts {
		host.Services.Ports = append(host.Services.Ports, p.host.Services.Ports...)
	}
	host.Services.Ports = deleteShadowed(host.Services.Ports)

	inherited := concat(parts, inheritedHostPorts)
	for _, l := range v.Listening {
		listener := overlay.Publish{Proto: l.Proto, Addr: l.At, Port: l.Port}
		clashes := func(p datapath.PortForward) bool {
			return listener.Clashes(overlay.Publish{Proto: p.Proto, Addr: p.At, Port: p.Port, Count: p.Count})
		}
		if slices.ContainsFunc(host.Services.Ports, clashes) || slices.ContainsFunc(inherited, clashes) {
			host.Services.Reserved = append(host.Services.Reserved, l)
		}
	}
	return host
}

// deleteShadowed deletes the ports that an earlier one already forwards elsewhere.
func deleteShadowed(ports []datapath.PortForward) []datapath.PortForward {
	type frontend struct {
		proto       string
		at          netip.Addr
		port, count uint16
	}

	winners := make(map[frontend]netip.AddrPort, len(ports))
	return slices.DeleteFunc(ports, func(p datapath.PortForward) bool {
		from := frontend{proto: p.Proto, at: p.At, port: p.Port, count: p.Count}
		to := p.To[0].At
		if _, taken := winners[from]; !taken {
			winners[from] = to
		}
		return winners[from] != to
	})
}

// portMapping is a published port with the uplink port that carries it.
type portMapping struct {
	overlay.Publish
	uplinkPort uint16 // 0 if none is free
	service    bool
	serviceID  overlay.ServiceID
	policy     overlay.Policy
	backends   [2][]datapath.Backend // IPv4 and IPv6
}

// addBackend adds a backend. expected is the likely number of backends in its address family.
func (m *portMapping) addBackend(b datapath.Backend, expected int) {
	to := &m.backends[familyIndex(b.At.Addr())]
	if *to == nil {
		*to = make([]datapath.Backend, 0, expected)
	}
	*to = append(*to, b)
}

// addForwards adds the forwarding rules for the address family of innerAddr, which is the uplink's
// address in the network's namespace.
func (m portMapping) addForwards(host, inner *datapath.PortForwards, innerAddr netip.Addr) {
	to := m.backends[familyIndex(innerAddr)]
	toUplink, toBackends, ok := m.forwards(innerAddr)
	if len(to) == 0 || !ok {
		return
	}

	toBackends.To = to
	toUplink.To[0].Draining = !slices.ContainsFunc(to, func(b datapath.Backend) bool { return !b.Draining })
	host.Ports, inner.Ports = append(host.Ports, toUplink), append(inner.Ports, toBackends)
}

// forwards returns the port's two forwards without its backends. It reports false if the port is not
// published in the address family of innerAddr.
func (m portMapping) forwards(innerAddr netip.Addr) (host, inner datapath.PortForward, ok bool) {
	if m.uplinkPort == 0 || m.Addr.IsValid() && m.Addr.Is4() != innerAddr.Is4() {
		return host, inner, false
	}

	inner = datapath.PortForward{
		Proto:     m.Proto,
		At:        innerAddr,
		Port:      m.uplinkPort,
		Count:     m.Count,
		ForceSNAT: m.policy.HideClient,
		ByClient:  m.policy.Affinity != "",
	}
	host = datapath.PortForward{
		Proto: m.Proto,
		At:    cmp.Or(m.Addr, unspecifiedAddr(innerAddr)),
		Port:  m.Port,
		Count: m.Count,
		To:    []datapath.Backend{{At: netip.AddrPortFrom(innerAddr, m.uplinkPort)}},
		Allow: datapath.AllowFrom{Service: string(m.serviceID), From: m.policy.AllowFrom},
	}
	return host, inner, true
}

// assignUplinkPorts assigns an uplink port to each published port. It is the published port itself, or a
// hash of address and port for a port that is bound to one host address. Except for rare collisions
// it does not depend on other ports, because established flows rely on it.
func assignUplinkPorts(ports []portMapping) {
	slices.SortFunc(ports, func(a, b portMapping) int {
		return cmp.Or(
			boolToInt(a.Addr.IsValid())-boolToInt(b.Addr.IsValid()),
			b.Size()-a.Size(),
			a.Addr.Compare(b.Addr),
			boolToInt(a.service)-boolToInt(b.service),
			cmp.Compare(a.Port, b.Port),
			cmp.Compare(a.Proto, b.Proto),
		)
	})

	taken := map[string]*portSet{}
	for i := range ports { // wildcard addresses and ranges come first
		m := &ports[i]
		if taken[m.Proto] == nil {
			taken[m.Proto] = &portSet{}
		}
		m.uplinkPort = taken[m.Proto].reserve(m.preferredUplinkPort(), m.Size())
	}
}

// preferredUplinkPort returns where the search for a free uplink port starts.
func (m *portMapping) preferredUplinkPort() uint16 {
	if !m.Addr.IsValid() || m.Size() != 1 {
		return m.Port
	}

	h := fnv.New32a()
	h.Write(m.Addr.AsSlice())
	h.Write([]byte{byte(m.Port >> 8), byte(m.Port)})
	return uint16(h.Sum32()%65535) + 1
}

// portSet is a bitmap of used ports.
type portSet [1 << 10]uint64

// reserve reserves size consecutive free ports, searching from start and then from 1. It returns the
// first, or 0 if there is no room.
func (s *portSet) reserve(start uint16, size int) uint16 {
	for _, first := range []int{int(start), 1} {
		for port := first; port < 1<<16; port++ {
			if s[port/64]&(1<<(port%64)) != 0 {
				first = port + 1
				continue
			}
			if port-first+1 < size {
				continue
			}

			for taken := first; taken <= port; taken++ {
				s[taken/64] |= 1 << (taken % 64)
			}
			return uint16(first)
		}
	}
	return 0
}

// gatewaySNAT returns SNAT rules for the local endpoints whose default route uses another network.
// External clients must appear to them as the gateway, so that replies take the same path.
func gatewaySNAT(n Network, local []Endpoint) (out []datapath.SNAT) {
	for _, e := range local {
		for _, ip := range e.IPs {
			routesElsewhere := e.Host || !e.isDefault[familyIndex(ip)]
			if s, ok := n.SubnetOf(ip); ok && routesElsewhere {
				out = append(out, datapath.SNAT{Backend: ip, Source: s.Gateway, NS: e.Namespace})
			}
		}
	}
	return out
}
