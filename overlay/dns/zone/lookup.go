package zone

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/services"
)

// Client is the view of one workload namespace. It resolves only names in the networks that the
// namespace is attached to.
type Client struct {
	Namespace   datapath.NS
	Host        bool       // the client is the host itself
	HasFallback bool       // it has its own resolver for names that heddle does not know
	ManagedNS   string     // as in Endpoint
	Endpoints   []Endpoint // in default route order
	table       *Table
	zones       []*Zone // in default route order
	engine      observed.Engine
	searchOrder []*Zone // the engine's order, and otherwise that of zones
}

// Zones returns the client's networks, starting with that of its default route.
func (c *Client) Zones() []*Zone { return c.zones }

// Loopback is the resolver address of a workload that has no network with a heddle gateway. It is
// in the workload's own namespace, next to Docker's 127.0.0.11.
var Loopback = netip.MustParseAddr("127.0.0.12")

// UsesLoopback reports whether the client's resolver is at Loopback. It is false for the host.
func (c *Client) UsesLoopback() bool {
	hasGateway := slices.ContainsFunc(c.zones, func(z *Zone) bool { return !z.IsOnHostSegment() })
	return !c.Host && !hasGateway
}

// Servers returns the client's resolver addresses: the gateways of its first network that has
// heddle gateways, or else Loopback.
func (c *Client) Servers() (all []netip.Addr) {
	for _, z := range c.zones {
		if z.IsOnHostSegment() {
			continue
		}
		for _, s := range z.Subnets {
			all = append(all, s.Gateway)
		}
		if len(all) > 0 {
			return all
		}
	}
	return []netip.Addr{Loopback}
}

// Internal reports whether all of the client's networks are internal.
func (c *Client) Internal() bool {
	return !slices.ContainsFunc(c.zones, func(z *Zone) bool { return !z.Internal })
}

// Fetching reports whether records may be about to arrive in any of the client's networks.
func (c *Client) Fetching() bool {
	return slices.ContainsFunc(c.zones, func(z *Zone) bool { return z.Fetching })
}

// search calls try for each interpretation of name until one is found: first as a name in each of
// the client's networks, then as NAME.NETWORK. The name is in lower case, without Domain.
func (c *Client) search(name string, try func(z *Zone, name string) (found bool)) {
	if c.searchLinks(name, try) {
		return
	}
	for _, z := range c.searchOrder {
		if try(z, name) {
			return
		}
	}

	for _, z := range c.zones {
		short, inNetwork := strings.CutSuffix(name, "."+strings.ToLower(z.Name))
		if inNetwork && try(z, short) {
			return
		}
	}
}

// Addrs returns the addresses of name in the first network that has any. The name is in lower case,
// without Domain. A known name may have no addresses.
//
// A service resolves to its VIPs, or else to its active backends; "tasks.SERVICE" always resolves
// to the backends. Other names match workload names and aliases. A workload is omitted only if the
// name has one of a better [services.Rank], and from its own answers only if it is a standby.
func (c *Client) Addrs(name string) (ips []netip.Addr, known bool) {
	m := c.find(name)
	return m.ips, m.known
}

// match is the result of a search. Its zone and name are meaningful only if it is known.
type match struct {
	zone  *Zone
	name  string // within zone
	ips   []netip.Addr
	known bool
	// isPublic is set for a wildcard, and for a service's alias that has a dot.
	isPublic bool
}

func (c *Client) findExact(name string) (m match) {
	c.search(name, func(z *Zone, name string) bool {
		if ips, exists := c.addrsInZone(z, name); exists {
			m = match{zone: z, name: name, ips: ips, known: true}
		}
		return len(m.ips) > 0
	})
	return m
}

// HasDescendants reports whether any name ends in the given one, which is in lower case, without
// Domain. Such a name exists even if it has no records (RFC 8020).
func (c *Client) HasDescendants(name string) (found bool) {
	suffix := "." + name
	isAtOrAboveNetwork := slices.ContainsFunc(c.zones, func(z *Zone) bool {
		return strings.HasSuffix("."+strings.ToLower(z.Name), suffix)
	})
	if isAtOrAboveNetwork {
		return true
	}

	c.search(name, func(z *Zone, name string) bool {
		found = z.hasDescendants(name)
		return found
	})
	return found
}

// usesVIP reports whether a service's name resolves to its virtual IPs.
func usesVIP(s *services.Service) bool { return len(s.VIPs) > 0 && s.Mode == overlay.ModeVIP }

// addrsInZone is like Addrs for one network.
func (c *Client) addrsInZone(z *Zone, name string) (ips []netip.Addr, known bool) {
	if s := z.service(name); s != nil {
		if usesVIP(s) {
			return slices.Clone(s.VIPs), true
		}
		return backendAddrs(s), true
	}

	if ips, known := c.workloadAddrs(z, name); known {
		return c.withOwnAddrs(z, name, ips), true
	}

	if base, ok := strings.CutPrefix(name, "tasks."); ok {
		if s := z.service(base); s != nil {
			return backendAddrs(s), true
		}
	}
	if r := z.recordByAddressName(name); r != nil {
		return slices.Clone(r.IPs), true
	}
	return nil, false
}

// workloadAddrs returns the addresses of the best workloads in z that have a name or alias.
func (c *Client) workloadAddrs(z *Zone, name string) (ips []netip.Addr, known bool) {
	if overlay.IsWildcard(name) && !z.hasWorkloadWildcard(name) {
		return nil, false
	}

	var best answer
	for r := range z.recordsNamed(name) {
		known = true
		best.add(c.nameRank(z, r), r.IPs)
	}
	return best.ips, known
}

// backendAddrs returns the addresses of a service's best backends, or its external ones.
func backendAddrs(s *services.Service) []netip.Addr {
	ips := slices.Clone(s.External)
	for _, b := range s.Resolvable() {
		ips = append(ips, b.IPs...)
	}
	return ips
}

// Names returns the fully qualified names of ip, without the trailing dot. isLocal reports whether
// ip is in one of the client's networks, in which case the query must not be forwarded.
func (c *Client) Names(ip netip.Addr) (names []string, isLocal bool) {
	for _, z := range c.zones {
		if _, inSubnet := z.SubnetOf(ip); !inSubnet {
			continue
		}
		isLocal = true

		if i, ok := z.serviceByVIP[ip]; ok {
			names = append(names, z.fqdn(z.services[i].Name))
		}
		for r := range z.recordsAt(ip) {
			if !c.table.excluded[r.Owner] {
				names = append(names, z.fqdn(z.uniqueName(r)))
			}
		}

		if len(names) > 0 {
			return names, true
		}
	}
	return nil, isLocal
}

// Services returns the network's services with their backends.
func (z *Zone) Services() []*services.Service { return z.services }

// RecordAt returns the record that has ip, or nil.
func (z *Zone) RecordAt(ip netip.Addr) *overlay.Record {
	for r := range z.recordsAt(ip) {
		return r
	}
	return nil
}

// UsedAddrs returns the addresses of the network's workloads and services.
func (z *Zone) UsedAddrs() (all []netip.Addr) {
	for _, c := range z.claims {
		all = append(all, c.Record.IPs...)
	}
	for _, e := range z.local {
		all = append(all, e.IPs...)
	}
	for _, s := range z.services {
		all = append(all, s.VIPs...)
	}
	return all
}

// Overlaps reports whether p overlaps a subnet of the client's networks.
func (c *Client) Overlaps(p netip.Prefix) bool {
	overlaps := func(s overlay.Subnet) bool { return s.Prefix.Overlaps(p) }
	return slices.ContainsFunc(c.zones, func(z *Zone) bool {
		return slices.ContainsFunc(z.Subnets, overlaps)
	})
}

// fqdn returns the fully qualified form of a name in the zone.
func (z *Zone) fqdn(name string) string { return name + "." + z.Name + "." + Domain }

// Port is the data of one SRV record.
type Port struct {
	Target string // fully qualified, without the trailing dot
	Port   uint16
	IPs    []netip.Addr // of Target
}

// Ports returns the SRV targets for a service's named port, and whether the service exists. The
// arguments are in lower case, without Domain.
func (c *Client) Ports(port, proto, service string) (ports []Port, known bool) {
	c.search(service, func(z *Zone, name string) bool {
		s := z.service(name)
		isTasksName := false
		if base, ok := strings.CutPrefix(name, "tasks."); ok && s == nil {
			s = z.service(base)
			isTasksName = true
		}
		if s == nil {
			return false
		}

		known = true
		for _, p := range s.Ports {
			if strings.ToLower(p.Name) != port || p.Proto != proto || p.Name == "" {
				continue
			}
			if usesVIP(s) && !isTasksName {
				ports = append(ports, Port{Target: z.fqdn(s.Name), Port: p.Port, IPs: s.VIPs})
			} else {
				ports = append(ports, z.backendPorts(s, p.Target)...)
			}
		}
		return true
	})
	return ports, known
}

// backendPorts returns SRV targets for a service's best backends, merging those with the same
// name.
func (z *Zone) backendPorts(s *services.Service, port uint16) (ports []Port) {
	if s.IsExternal() {
		return []Port{{Target: z.fqdn(s.Name), Port: port, IPs: s.External}}
	}

	for _, b := range s.Resolvable() {
		name := z.fqdn(b.Workload)
		if i := slices.IndexFunc(ports, func(p Port) bool { return p.Target == name }); i >= 0 {
			ports[i].IPs = append(ports[i].IPs, b.IPs...)
			continue
		}
		ports = append(ports, Port{Target: name, Port: port, IPs: slices.Clone(b.IPs)})
	}
	return ports
}
