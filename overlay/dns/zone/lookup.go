package zone

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// Asker is who asks: what is in one namespace. It sees the networks that it is in.
type Asker struct {
	Namespace datapath.NS
	Host      bool       // the host itself
	Backed    bool       // it has a resolver of its own for what heddle does not know
	Make      string     // as in Endpoint
	Endpoints []Endpoint // its own, that of the default route first
	table     *Table
	zones     []*Zone // that of the default route first
}

// Zones are the networks that it is in, that of the default route first.
func (a *Asker) Zones() []*Zone { return a.zones }

// Loopback is where a workload asks that is in no network with a gateway of heddle's: in its own
// namespace, beside the address that Docker's containers ask at.
var Loopback = netip.MustParseAddr("127.0.0.12")

// Alone says whether it asks at Loopback. The host itself does not ask.
func (a *Asker) Alone() bool {
	return !a.Host &&
		!slices.ContainsFunc(a.zones, func(z *Zone) bool { return !z.IsOnHostSegment() })
}

// Servers are where it asks: at the gateways of the network that its default route goes through, or
// of the next one that has any of heddle's.
func (a *Asker) Servers() (all []netip.Addr) {
	for _, z := range a.zones {
		for _, s := range z.Subnets {
			if !z.IsOnHostSegment() {
				all = append(all, s.Gateway)
			}
		}
		if len(all) > 0 {
			return all
		}
	}
	return []netip.Addr{Loopback}
}

// Internal says whether none of its networks leads out.
func (a *Asker) Internal() bool {
	return !slices.ContainsFunc(a.zones, func(z *Zone) bool { return !z.Internal })
}

// Partial says whether there may be names that are not known yet.
func (a *Asker) Partial() bool {
	return slices.ContainsFunc(a.zones, func(z *Zone) bool { return z.Partial })
}

// Below is a name in lower case without Domain, and whether it was below it. Domain itself is "".
func Below(name string) (string, bool) {
	if name == Domain {
		return "", true
	}
	return strings.CutSuffix(name, "."+Domain)
}

// each gives the readings of a name, in lower case and without Domain, in the order in which they
// count: in each network of the asker's, then as NAME.NETWORK.
func (a *Asker) each(name string, try func(z *Zone, name string) (found bool)) {
	for _, z := range a.zones {
		if try(z, name) {
			return
		}
	}
	for _, z := range a.zones {
		if short, ok := strings.CutSuffix(name, "."+strings.ToLower(z.Name)); ok && try(z, short) {
			return
		}
	}
}

// Addrs are the addresses of a name, in lower case and without Domain, in the first network that
// has any: of a service its own or its backends' in rotation, of "tasks.SERVICE" the latter, and of
// workloads of that name or alias. A name may be known and have none.
func (a *Asker) Addrs(name string) (ips []netip.Addr, known bool) {
	a.each(name, func(z *Zone, name string) bool {
		now, is := a.addrs(z, name)
		ips, known = now, known || is
		return len(ips) > 0
	})
	return ips, known
}

// Parent says whether other names are below a name, in lower case and without Domain: then it
// exists, though it has nothing itself (RFC 8020).
func (a *Asker) Parent(name string) (is bool) {
	above := "." + name
	if slices.ContainsFunc(a.zones, func(z *Zone) bool {
		return strings.HasSuffix("."+strings.ToLower(z.Name), above)
	}) {
		return true
	}
	a.each(name, func(z *Zone, name string) bool {
		is = z.parent(name)
		return is
	})
	return is
}

// usesVIP reports whether a service's name resolves to its virtual IPs.
func usesVIP(s *services.Service) bool { return len(s.VIPs) > 0 && s.Mode == overlay.ModeVIP }

func (a *Asker) addrs(z *Zone, name string) (ips []netip.Addr, known bool) {
	if s := z.service(name); s != nil {
		if usesVIP(s) {
			return slices.Clone(s.VIPs), true
		}
		return rotation(s), true
	}
	for r := range z.called(name) {
		known = true
		if !a.table.out[r.Owner] {
			ips = append(ips, r.IPs...)
		}
	}
	if known {
		return ips, true
	}
	if of, ok := strings.CutPrefix(name, "tasks."); ok {
		if s := z.service(of); s != nil {
			return rotation(s), true
		}
	}
	return nil, false
}

// rotation are the addresses of a service's backends that are in rotation.
func rotation(s *services.Service) (ips []netip.Addr) {
	for _, b := range s.Backends {
		if b.Used {
			ips = append(ips, b.IPs...)
		}
	}
	return ips
}

// Names are the full names of an address in the asker's networks, without the last dot. ours says
// whether it belongs to one of them: then nobody else knows.
func (a *Asker) Names(ip netip.Addr) (names []string, ours bool) {
	for _, z := range a.zones {
		if _, in := z.SubnetOf(ip); !in {
			continue
		}
		ours = true
		if i, ok := z.byVIP[ip]; ok {
			names = append(names, z.full(z.services[i].Name))
		}
		for r := range z.at(ip) {
			if !a.table.out[r.Owner] {
				names = append(names, z.full(r.Workload))
			}
		}
		if len(names) > 0 {
			return names, true
		}
	}
	return nil, ours
}

// Services are those of the network, judged.
func (z *Zone) Services() []*services.Service { return z.services }

// Holder is who has an address in the network, or nil.
func (z *Zone) Holder(ip netip.Addr) *overlay.Record {
	for r := range z.at(ip) {
		return r
	}
	return nil
}

// Taken are the addresses that workloads and services have in the network.
func (z *Zone) Taken() (all []netip.Addr) {
	for _, c := range z.claims {
		all = append(all, c.Record.IPs...)
	}
	for _, e := range z.own {
		all = append(all, e.IPs...)
	}
	for _, s := range z.services {
		all = append(all, s.VIPs...)
	}
	return all
}

// Near says whether a prefix has addresses of the asker's networks.
func (a *Asker) Near(p netip.Prefix) bool {
	return slices.ContainsFunc(a.zones, func(z *Zone) bool {
		return slices.ContainsFunc(z.Subnets,
			func(s overlay.Subnet) bool { return s.Prefix.Overlaps(p) })
	})
}

// full is the full name of what is in a network.
func (z *Zone) full(name string) string { return name + "." + z.Name + "." + Domain }

// Port is where a named port of a service is.
type Port struct {
	Target string // a full name, without the last dot
	Port   uint16
	IPs    []netip.Addr // of Target
}

// Ports are where a service's port of a name and protocol is, all in lower case and without Domain.
// known says whether there is such a service.
func (a *Asker) Ports(port, proto, service string) (ports []Port, known bool) {
	a.each(service, func(z *Zone, name string) bool {
		s, tasks := z.service(name), false
		if of, ok := strings.CutPrefix(name, "tasks."); s == nil && ok {
			s, tasks = z.service(of), true
		}
		if s == nil {
			return false
		}
		known = true
		for _, p := range s.Ports {
			if strings.ToLower(p.Name) != port || p.Proto != proto || p.Name == "" {
				continue
			}
			if !tasks && usesVIP(s) {
				ports = append(ports, Port{z.full(s.Name), p.Port, s.VIPs})
				continue
			}
			ports = append(ports, z.backends(s, p.Target)...)
		}
		return true
	})
	return ports, known
}

// backends are the workloads of a service that are in rotation: those of one name are one.
func (z *Zone) backends(s *services.Service, port uint16) (ports []Port) {
	for _, b := range s.Backends {
		if !b.Used {
			continue
		}
		name := z.full(b.Workload)
		if i := slices.IndexFunc(ports, func(p Port) bool { return p.Target == name }); i >= 0 {
			ports[i].IPs = append(ports[i].IPs, b.IPs...)
			continue
		}
		ports = append(ports, Port{name, port, slices.Clone(b.IPs)})
	}
	return ports
}
