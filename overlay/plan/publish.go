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

// publish returns the published ports of a network's workloads and services, and adds the host's
// side of them to host. The host DNATs each to the inner end of the uplink, and the network's
// namespace DNATs it to a local or remote workload.
func publish(
	c *datapath.Config, host *datapath.PublishedPorts, v View, n Network, local []Endpoint,
) datapath.PublishedPorts {
	ns := datapath.Namespace{Name: n.NamespaceName()}.NS()
	e := datapath.PublishedPorts{
		NS: ns, Owner: datapath.Owner(n.ID), From: UplinkName,
		Bridge: BridgeName, Partial: n.Unsettled,
	}
	host.Partial = e.Partial
	for _, s := range n.Subnets {
		e.Within = append(e.Within, s.Prefix)
	}
	var ports []portMapping
	for _, l := range local {
		for _, port := range l.Publish {
			o := portMapping{Publish: port}
			for _, ip := range l.IPs {
				o.to = append(o.to, datapath.Backend{
					At:     netip.AddrPortFrom(ip, port.Target),
					Leaves: l.Leaves,
				})
			}
			ports = append(ports, o)
		}
	}
	for _, s := range n.Services {
		ports = append(ports, v.servicePorts(s)...)
	}
	assignSlots(ports)
	near := uplinkInner(n)
	for _, o := range ports {
		for _, at := range near {
			if o.service {
				o.open(&host.Services, &e.Services, at)
			} else {
				o.open(&host.Workloads, &e.Workloads, at)
			}
		}
	}
	e.Workloads.Sources = gatewaySNAT(n, local)
	e.Callers = v.returnPaths(c, ns, n)
	e.Services.Sources = v.remoteBackends(c, ns, e.Owner, n, local)
	return e
}

// hostPorts returns the host's published ports. If two services with local backends publish the
// same port, the first wins. Ports that host processes listen on are not intercepted.
func hostPorts(v View, parts []*part) datapath.PublishedPorts {
	type front struct {
		proto       string
		at          netip.Addr
		port, count uint16
	}
	e := datapath.PublishedPorts{Owner: PublishOwner, Within: []netip.Prefix{uplinkPool4, uplinkPool6}}
	e.Workloads.Ports = concat(parts,
		func(p *part) []datapath.PortForward { return p.host.Workloads.Ports })
	for _, p := range parts {
		e.Partial = e.Partial || p.host.Partial
		e.Services.Ports = append(e.Services.Ports, p.host.Services.Ports...)
	}
	by := make(map[front]netip.AddrPort, len(e.Services.Ports))
	e.Services.Ports = slices.DeleteFunc(e.Services.Ports, func(port datapath.PortForward) bool {
		at, to := front{port.Proto, port.At, port.Port, port.Count}, port.To[0].At
		if _, taken := by[at]; !taken {
			by[at] = to
		}
		return by[at] != to
	})
	for _, l := range v.Listening {
		own := overlay.Publish{Proto: l.Proto, Addr: l.At, Port: l.Port}
		if slices.ContainsFunc(e.Services.Ports, func(port datapath.PortForward) bool {
			return own.Clashes(overlay.Publish{
				Proto: port.Proto, Addr: port.At, Port: port.Port,
				Count: port.Count,
			})
		}) {
			e.Services.Kept = append(e.Services.Kept, l)
		}
	}
	return e
}

// portMapping is a published port with the uplink port that carries it.
type portMapping struct {
	overlay.Publish
	slot    uint16 // the uplink port; 0 if none is free
	service bool
	of      overlay.ServiceID
	policy  overlay.Policy
	to      []datapath.Backend
}

// open adds the forwarding rules for the address family of near, which is the uplink's inner
// address.
func (o portMapping) open(host, inner *datapath.PortForwards, near netip.Addr) {
	if o.Addr.IsValid() && o.Addr.Is4() != near.Is4() {
		return
	}
	var to []datapath.Backend
	leaves := true
	for _, b := range o.to {
		if b.At.Addr().Is4() == near.Is4() {
			to = append(to, b)
			leaves = leaves && b.Leaves
		}
	}
	if len(to) == 0 || o.slot == 0 {
		return
	}
	inner.Ports = append(inner.Ports, datapath.PortForward{
		Proto: o.Proto, At: near, Port: o.slot,
		Count: o.Count, To: to, Hides: o.policy.HideClient, ByClient: o.policy.Affinity != "",
	})
	host.Ports = append(host.Ports, datapath.PortForward{
		Proto: o.Proto, At: cmp.Or(o.Addr, anyOf(near)), Port: o.Port, Count: o.Count,
		To:    []datapath.Backend{{At: netip.AddrPortFrom(near, o.slot), Leaves: leaves}},
		Allow: datapath.AllowFrom{Service: string(o.of), From: o.policy.AllowFrom},
	})
}

// anyOf returns the unspecified address of a's family.
func anyOf(a netip.Addr) netip.Addr { return defaultPrefix(a).Addr() }

// assignSlots assigns an uplink port to each published port. It is the published port itself, or a
// hash of address and port for a port that is bound to one host address. Except for rare collisions
// it does not depend on other ports, because established flows rely on it.
func assignSlots(ports []portMapping) {
	slices.SortFunc(ports, func(a, b portMapping) int {
		return cmp.Or(boolToInt(a.Addr.IsValid())-boolToInt(b.Addr.IsValid()), b.Size()-a.Size(),
			a.Addr.Compare(b.Addr), boolToInt(a.service)-boolToInt(b.service), cmp.Compare(a.Port,
				b.Port), cmp.Compare(a.Proto, b.Proto))
	})
	taken := map[string]*portSet{}
	for i := range ports { // wildcard addresses and ranges come first
		o := &ports[i]
		if taken[o.Proto] == nil {
			taken[o.Proto] = &portSet{}
		}
		start := o.Port
		if o.Addr.IsValid() && o.Size() == 1 {
			h := fnv.New32a()
			h.Write(o.Addr.AsSlice())
			h.Write([]byte{byte(o.Port >> 8), byte(o.Port)})
			start = uint16(h.Sum32()%65535) + 1
		}
		o.slot = taken[o.Proto].take(start, o.Size())
	}
}

// portSet is a bitmap of used ports.
type portSet [1 << 10]uint64

// take reserves size consecutive free ports, searching from start and then from 1. It returns the
// first, or 0 if there is no room.
func (s *portSet) take(start uint16, size int) uint16 {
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
func gatewaySNAT(n Network, local []Endpoint) (out []datapath.Source) {
	for _, e := range local {
		for _, ip := range e.IPs {
			if s, ok := n.SubnetOf(ip); ok && (e.Host || !e.exits[boolToInt(ip.Is6())]) {
				out = append(out, datapath.Source{Of: ip, As: s.Gateway})
			}
		}
	}
	return out
}
