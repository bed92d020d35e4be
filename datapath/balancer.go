package datapath

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// Balancer load-balances connections to virtual IPs inside the client's namespace, before the
// packets leave it. Key: NS.
type Balancer struct {
	NS       NS
	Networks []NetworkVIPs // if two networks have the same VIP, the first takes precedence
	// PerPacket disables socket-level balancing: nftables rules translate TCP as well.
	PerPacket bool
	// HasTCPRules is set by package lb once those rules are in place.
	HasTCPRules bool
}

// MaxSocketNetworks is the number of a namespace's networks that socket-level balancing can search.
const MaxSocketNetworks = 16

// HasTooManyNetworks reports whether the namespace needs rules for TCP although it has not opted out of
// socket-level balancing.
func (b Balancer) HasTooManyNetworks() bool {
	withVIPs := 0
	for _, n := range b.Networks {
		if len(n.VIPs) > 0 {
			withVIPs++
		}
	}
	return !b.PerPacket && withVIPs > MaxSocketNetworks
}

// Equal reports whether two balancers have the same namespace, mode and VIP pointers.
func (b Balancer) Equal(o Balancer) bool {
	return b.NS == o.NS && b.PerPacket == o.PerPacket &&
		slices.EqualFunc(b.Networks, o.Networks, func(x, y NetworkVIPs) bool {
			return x.Network == y.Network && slices.Equal(x.VIPs, y.VIPs)
		})
}

// NetworkVIPs lists the VIPs that the workloads of a network can use.
type NetworkVIPs struct {
	Network string // network ID, or endpoint ID if the VIPs are for one endpoint only
	VIPs    []*VIP // sorted by service, with unique addresses
}

// VIPs returns the effective VIPs, sorted by service and with unique addresses.
func (b Balancer) VIPs() (out []*VIP) {
	if len(b.Networks) == 1 {
		return b.Networks[0].VIPs
	}

	taken := map[netip.Addr]bool{}
	for _, s := range b.Networks {
		for _, v := range s.VIPs {
			if slices.ContainsFunc(v.Addrs, func(a netip.Addr) bool { return taken[a] }) {
				continue
			}
			for _, a := range v.Addrs {
				taken[a] = true
			}
			out = append(out, v)
		}
	}

	slices.SortFunc(out, func(a, b *VIP) int { return strings.Compare(a.Service, b.Service) })
	return out
}

// VIP is a service's virtual IP, or one for each address family. It is immutable, so that Balancers
// and Configs can be compared cheaply by pointer.
type VIP struct {
	Service string // service ID
	Addrs   []netip.Addr
	Ports   []VIPPort
	Unknown Unknown // see WithUnknown
	NoTCP   *VIP    // this VIP without TCP ports: itself if it has none, nil if it has only those
}

// NewVIP returns a VIP with NoTCP filled in.
func NewVIP(service string, addrs []netip.Addr, ports []VIPPort) *VIP {
	v := &VIP{Service: service, Addrs: addrs, Ports: ports}
	others := slices.DeleteFunc(slices.Clone(ports), func(p VIPPort) bool {
		return p.Proto == "tcp"
	})
	switch len(others) {
	case 0:
	case len(ports):
		v.NoTCP = v
	default:
		v.NoTCP = NewVIP(service, addrs, others)
	}
	return v
}

// WithoutTCP returns the VIPs that have UDP or SCTP ports, reduced to those ports.
func WithoutTCP(vips []*VIP) (out []*VIP) {
	for _, v := range vips {
		if v.NoTCP != nil {
			out = append(out, v.NoTCP)
		}
	}
	return out
}

// VIPPort is a port of a VIP. A new connection or UDP flow goes to a random entry of Backends in
// its address family. If there is none, it is rejected immediately, as is traffic to a port that
// the VIP does not have. Established flows continue while their backend is in Backends or Draining, and
// are terminated otherwise.
//
// Port 0 matches every port of the protocol that has no VIPPort of its own. Its backends have port
// 0 too, and the destination port is not translated.
type VIPPort struct {
	Proto    string // "tcp", "udp" or "sctp"
	Port     uint16
	Backends []netip.AddrPort // sorted; a backend is repeated according to its weight
	Draining []netip.AddrPort // draining backends, sorted
}

// Frontend is a load balancer frontend: one address, protocol and port of a VIP.
type Frontend struct {
	Addr  netip.Addr
	Proto string
	Port  uint16
}

// VIPChange is a change to one VIP. Old is nil for an addition, and New for a removal.
type VIPChange struct{ Old, New *VIP }

// ErrOtherGeneration means that a namespace's ruleset no longer has the generation that a change
// was computed for, because another process has modified it.
var ErrOtherGeneration = errors.New("nftables ruleset was modified concurrently")

// Traffic counts the connections and UDP flows that a balancer has sent to one backend of a
// service. A change to the service's backends may reset the count.
type Traffic struct {
	Service string
	Backend netip.Addr
	Flows   uint64
}

// BalancerState is the observed state of a Balancer.
type BalancerState struct {
	Generation uint32 // of the namespace's ruleset; changes with any rule
	Exists     bool   // some of heddle's balancer state exists
	Intact     bool   // the parts shared by all VIPs are intact; if not, everything is rebuilt
	// VIPs is sorted. A VIP that differs from the desired one lists its observed backends, and has
	// a synthetic ID if no desired VIP has its address.
	VIPs []*VIP
}

// HasTCP reports whether the VIP has a TCP port.
func (v *VIP) HasTCP() bool {
	return slices.ContainsFunc(v.Ports, func(p VIPPort) bool { return p.Proto == "tcp" })
}

// Has reports whether a is one of the VIP's addresses.
func (v *VIP) Has(a netip.Addr) bool { return v != nil && slices.Contains(v.Addrs, a) }

// Addresses returns the VIP's addresses, or nil if v is nil.
func (v *VIP) Addresses() []netip.Addr {
	if v == nil {
		return nil
	}
	return v.Addrs
}

// Frontends returns every combination of the VIP's addresses and ports, or nil if v is nil.
func (v *VIP) Frontends() (out []Frontend) {
	if v == nil {
		return nil
	}
	for _, a := range v.Addrs {
		for _, p := range v.Ports {
			out = append(out, Frontend{a, p.Proto, p.Port})
		}
	}
	return out
}

// PortFor returns the port that serves f, and whether the VIP has one.
func (v *VIP) PortFor(f Frontend) (p VIPPort, ok bool) {
	if !v.Has(f.Addr) {
		return p, false
	}
	for _, p := range v.Ports {
		if p.Proto == f.Proto && p.Port == f.Port {
			return p, true
		}
	}
	return p, false
}

// KeepsFlow reports whether a flow from a frontend of the VIP to a backend may continue.
func (v *VIP) KeepsFlow(f Frontend, backend netip.AddrPort) bool {
	if p, ok := v.PortFor(f); ok {
		return p.KeepsFlow(backend) || v.keepsUnknownFlow(p, backend)
	}
	p, ok := v.PortFor(Frontend{Addr: f.Addr, Proto: f.Proto})
	return ok && backend.Port() == f.Port &&
		(p.KeepsFlow(netip.AddrPortFrom(backend.Addr(), 0)) || v.keepsUnknownFlow(p, backend))
}

// BackendsFor returns the backends in the address family of f.
func (p VIPPort) BackendsFor(f Frontend) (out []netip.AddrPort) {
	for _, b := range p.Backends {
		if b.Addr().Is4() == f.Addr.Is4() {
			out = append(out, b)
		}
	}
	return out
}

// Equal reports whether two VIPs have the same service, addresses, ports and backends.
func (v *VIP) Equal(o *VIP) bool {
	return v.Service == o.Service && slices.Equal(v.Addrs, o.Addrs) && v.Unknown.Equal(o.Unknown) &&
		slices.EqualFunc(v.Ports, o.Ports, func(a, b VIPPort) bool {
			return a.Proto == b.Proto && a.Port == b.Port && slices.Equal(a.Backends, b.Backends) &&
				slices.Equal(a.Draining, b.Draining)
		})
}

// KeepsFlow reports whether an established flow to b may continue.
func (p VIPPort) KeepsFlow(b netip.AddrPort) bool {
	return slices.Contains(p.Backends, b) || slices.Contains(p.Draining, b)
}

// EndsFlows reports whether the change may terminate flows of the given protocols, because it removes a
// backend that was active, draining or unknown.
func (c VIPChange) EndsFlows(protos ...string) bool {
	hadUnknown := c.Old != nil && len(c.Old.Unknown) > 0
	if hadUnknown && (c.New == nil || !c.Old.Unknown.Equal(c.New.Unknown) || !slices.Equal(c.Old.Frontends(), c.New.Frontends())) {
		return true
	}

	for _, f := range c.Old.Frontends() {
		if !slices.Contains(protos, f.Proto) {
			continue
		}
		prev, _ := c.Old.PortFor(f)
		next, _ := c.New.PortFor(f)
		for _, b := range slices.Concat(prev.Backends, prev.Draining) {
			if b.Addr().Is4() == f.Addr.Is4() && !next.KeepsFlow(b) {
				return true
			}
		}
	}
	return false
}

// ChangedVIPs returns the changes between two lists of VIPs: removals, then updates, then
// additions. A VIP whose addresses changed is removed and added again, because the new addresses
// may have belonged to another VIP.
func ChangedVIPs(prev, next []*VIP) []VIPChange {
	for len(prev) > 0 && len(next) > 0 && prev[0] == next[0] {
		prev, next = prev[1:], next[1:]
	}
	for len(prev) > 0 && len(next) > 0 && prev[len(prev)-1] == next[len(next)-1] {
		prev, next = prev[:len(prev)-1], next[:len(next)-1]
	}
	if len(prev) == 0 && len(next) == 0 {
		return nil
	}

	before := make(map[string]*VIP, len(prev))
	for _, v := range prev {
		before[v.Service] = v
	}
	var removed, changed, added []VIPChange
	for _, v := range next {
		switch b := before[v.Service]; {
		case b == v:
			delete(before, v.Service)
		case b != nil && slices.Equal(b.Addrs, v.Addrs):
			changed = append(changed, VIPChange{b, v})
			delete(before, v.Service)
		default:
			added = append(added, VIPChange{New: v})
		}
	}

	for _, v := range prev {
		if before[v.Service] == v {
			removed = append(removed, VIPChange{Old: v})
		}
	}
	return slices.Concat(removed, changed, added)
}

// WithChanges returns vips with the changes applied, sorted by service.
func WithChanges(vips []*VIP, changes []VIPChange) []*VIP {
	byService := make(map[string]*VIP, len(vips))
	for _, v := range vips {
		byService[v.Service] = v
	}
	for _, c := range changes {
		if c.New == nil {
			delete(byService, c.Old.Service)
		} else {
			byService[c.New.Service] = c.New
		}
	}

	return slices.SortedFunc(maps.Values(byService), func(a, b *VIP) int {
		return strings.Compare(a.Service, b.Service)
	})
}
