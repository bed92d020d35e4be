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

// publisher gathers the host's published ports.
type publisher struct {
	view  View
	host  datapath.PublishedPorts
	exits map[exit]overlay.EndpointID
}

func newPublisher(v View, rank map[overlay.EndpointID]int) publisher {
	return publisher{v, datapath.PublishedPorts{
		Owner:  PublishOwner,
		Within: []netip.Prefix{uplinkPool4, uplinkPool6},
	}, exits(v, rank)}
}

// network wants the ports of a network's workloads and services: the host leads them to the near
// end of the network's uplink, and the network's namespace from there to workloads, here or
// elsewhere.
func (p *publisher) network(
	c *datapath.Config, ns datapath.NS, n Network, local []Endpoint,
) datapath.PublishedPorts {
	v := p.view
	e := datapath.PublishedPorts{
		NS: ns, Owner: datapath.Owner(n.ID), From: UplinkName,
		Bridge: BridgeName, Partial: n.Unsettled,
	}
	p.host.Partial = p.host.Partial || e.Partial
	for _, s := range n.Subnets {
		e.Within = append(e.Within, s.Prefix)
	}
	var ports []opened
	for _, l := range local {
		for _, port := range l.Publish {
			o := opened{Publish: port}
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
		ports = append(ports, v.serves(s)...)
	}
	slots(ports)
	near := uplinkNear(n)
	for _, o := range ports {
		for _, at := range near {
			if o.service {
				o.open(&p.host.Services, &e.Services, at)
			} else {
				o.open(&p.host.Workloads, &e.Workloads, at)
			}
		}
	}
	e.Workloads.Sources = p.elsewhere(n, local)
	e.Callers = v.callers(c, ns, n)
	e.Services.Sources = v.through(c, ns, e.Owner, n, local)
	return e
}

// hostPorts is the host's. Of two services with one port, each with workloads of this node, the
// first has it here. What programs of the host listen at stays theirs.
func (p *publisher) hostPorts() datapath.PublishedPorts {
	type front struct {
		proto       string
		at          netip.Addr
		port, count uint16
	}
	e, by := p.host, map[front]netip.AddrPort{}
	e.Services.Ports = slices.DeleteFunc(e.Services.Ports, func(port datapath.PortForward) bool {
		at, to := front{port.Proto, port.At, port.Port, port.Count}, port.To[0].At
		if _, taken := by[at]; !taken {
			by[at] = to
		}
		return by[at] != to
	})
	for _, l := range p.view.Listening {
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

// opened is a published port, and the port of the uplink that it goes by.
type opened struct {
	overlay.Publish
	slot    uint16 // 0: there is none
	service bool
	of      overlay.ServiceID
	policy  overlay.Policy
	to      []datapath.Backend
}

// open wants one family of a port, which goes by the near end of the uplink.
func (o opened) open(host, inner *datapath.PortForwards, near netip.Addr) {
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

// anyOf is the address that stands for all of a family.
func anyOf(a netip.Addr) netip.Addr { return anywhere(a).Addr() }

// slots gives each port one of the uplink: its own, or where several addresses of the host have the
// same port one that follows from address and port. It is the same whatever else there is, but for
// the rare case that two want one: flows that stand go by it.
func slots(ports []opened) {
	slices.SortFunc(ports, func(a, b opened) int {
		return cmp.Or(yes(a.Addr.IsValid())-yes(b.Addr.IsValid()), b.Size()-a.Size(),
			a.Addr.Compare(b.Addr), yes(a.service)-yes(b.service), cmp.Compare(a.Port,
				b.Port), cmp.Compare(a.Proto, b.Proto))
	})
	taken := map[string]*portSet{}
	for i := range ports { // those of all addresses come first, and ranges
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

// portSet has a bit for each port that is taken.
type portSet [1 << 10]uint64

// take finds size ports in a row that are free, from start on and else from the beginning, and
// takes them. It answers the first, or 0 where there are none.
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

// elsewhere are local endpoints whose default route is not through this network: who comes to them
// from outside must look like their gateway.
func (p *publisher) elsewhere(n Network, local []Endpoint) (out []datapath.Source) {
	for _, e := range local {
		for _, ip := range e.IPs {
			if s, ok := n.SubnetOf(ip); ok && (e.Host || p.exits[exit{
				e.Namespace,
				ip.Is4(),
			}] != e.ID) {
				out = append(out, datapath.Source{Of: ip, As: s.Gateway})
			}
		}
	}
	return out
}

// exit is a family's way out of a namespace.
type exit struct {
	ns datapath.NS
	v4 bool
}

// exits are the endpoints by which default routes go.
func exits(v View, rank map[overlay.EndpointID]int) map[exit]overlay.EndpointID {
	out := map[exit]overlay.EndpointID{}
	for _, e := range v.Local {
		if v.Networks[e.Network].Internal {
			continue
		}
		for _, ip := range e.IPs {
			to := exit{e.Namespace, ip.Is4()}
			if other, ok := out[to]; !ok || rank[e.ID] < rank[other] {
				out[to] = e.ID
			}
		}
	}
	return out
}
