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
	NS     NS
	Served []Served // if two networks have the same VIP, the first takes precedence
	// PerPacket disables socket-level balancing: nftables rules translate TCP as well.
	PerPacket bool
}

// Equal reports whether two balancers have the same namespace, mode and VIP pointers.
func (b Balancer) Equal(o Balancer) bool {
	return b.NS == o.NS && b.PerPacket == o.PerPacket &&
		slices.EqualFunc(b.Served, o.Served, func(x, y Served) bool {
			return x.Network == y.Network && slices.Equal(x.VIPs, y.VIPs)
		})
}

// Served lists the VIPs that the workloads of a network can use.
type Served struct {
	Network string // network ID, or endpoint ID if the VIPs are for one endpoint only
	VIPs    []*VIP // sorted by service, with unique addresses
}

// VIPs returns the effective VIPs, sorted by service and with unique addresses.
func (b Balancer) VIPs() (out []*VIP) {
	if len(b.Served) == 1 {
		return b.Served[0].VIPs
	}
	taken := map[netip.Addr]bool{}
	for _, s := range b.Served {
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
	NoTCP   *VIP // this VIP without TCP ports: itself if it has none, nil if it has only those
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
// the VIP does not have. Established flows continue while their backend is in Backends or Kept, and
// are terminated otherwise.
//
// Port 0 matches every port of the protocol that has no VIPPort of its own. Its backends have port
// 0 too, and the destination port is not translated.
type VIPPort struct {
	Proto    string // "tcp", "udp" or "sctp"
	Port     uint16
	Backends []netip.AddrPort // sorted; a backend is repeated according to its weight
	Kept     []netip.AddrPort // draining backends, sorted
}

// Front is a load balancer frontend: one address, protocol and port of a VIP.
type Front struct {
	Addr  netip.Addr
	Proto string
	Port  uint16
}

// VIPChange is a change to one VIP. Was is nil for an addition, and Now for a removal.
type VIPChange struct{ Was, Now *VIP }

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
	There      bool   // some of heddle's balancer state exists
	Sound      bool   // the parts shared by all VIPs are intact; if not, everything is rebuilt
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

// Fronts returns every combination of the VIP's addresses and ports, or nil if v is nil.
func (v *VIP) Fronts() (out []Front) {
	if v == nil {
		return nil
	}
	for _, a := range v.Addrs {
		for _, p := range v.Ports {
			out = append(out, Front{a, p.Proto, p.Port})
		}
	}
	return out
}

// At returns the port that serves f, and whether the VIP has one.
func (v *VIP) At(f Front) (p VIPPort, ok bool) {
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

// Keeps reports whether a flow from a front of the VIP to a backend may continue.
func (v *VIP) Keeps(f Front, backend netip.AddrPort) bool {
	if p, ok := v.At(f); ok {
		return p.Keeps(backend)
	}
	p, _ := v.At(Front{Addr: f.Addr, Proto: f.Proto})
	return backend.Port() == f.Port && p.Keeps(netip.AddrPortFrom(backend.Addr(), 0))
}

// BackendsFor returns the backends in the address family of f.
func (p VIPPort) BackendsFor(f Front) (out []netip.AddrPort) {
	for _, b := range p.Backends {
		if b.Addr().Is4() == f.Addr.Is4() {
			out = append(out, b)
		}
	}
	return out
}

// Equal reports whether two VIPs have the same service, addresses, ports and backends.
func (v *VIP) Equal(o *VIP) bool {
	return v.Service == o.Service && slices.Equal(v.Addrs, o.Addrs) &&
		slices.EqualFunc(v.Ports, o.Ports, func(a, b VIPPort) bool {
			return a.Proto == b.Proto && a.Port == b.Port && slices.Equal(a.Backends, b.Backends) &&
				slices.Equal(a.Kept, b.Kept)
		})
}

// Keeps reports whether an established flow to b may continue.
func (p VIPPort) Keeps(b netip.AddrPort) bool {
	return slices.Contains(p.Backends, b) || slices.Contains(p.Kept, b)
}

// Ends reports whether the change may terminate flows of the given protocols, because it removes a
// backend that was active or draining.
func (c VIPChange) Ends(protos ...string) bool {
	for _, f := range c.Was.Fronts() {
		if !slices.Contains(protos, f.Proto) {
			continue
		}
		was, _ := c.Was.At(f)
		now, _ := c.Now.At(f)
		for _, b := range slices.Concat(was.Backends, was.Kept) {
			if b.Addr().Is4() == f.Addr.Is4() && !now.Keeps(b) {
				return true
			}
		}
	}
	return false
}

// ChangedVIPs returns the changes between two lists of VIPs: removals, then updates, then
// additions. A VIP whose addresses changed is removed and added again, because the new addresses
// may have belonged to another VIP.
func ChangedVIPs(was, now []*VIP) []VIPChange {
	for len(was) > 0 && len(now) > 0 && was[0] == now[0] {
		was, now = was[1:], now[1:]
	}
	for len(was) > 0 && len(now) > 0 && was[len(was)-1] == now[len(now)-1] {
		was, now = was[:len(was)-1], now[:len(now)-1]
	}
	if len(was) == 0 && len(now) == 0 {
		return nil
	}
	before := make(map[string]*VIP, len(was))
	for _, v := range was {
		before[v.Service] = v
	}
	var gone, changed, fresh []VIPChange
	for _, v := range now {
		switch b := before[v.Service]; {
		case b == v:
			delete(before, v.Service)
		case b != nil && slices.Equal(b.Addrs, v.Addrs):
			changed = append(changed, VIPChange{b, v})
			delete(before, v.Service)
		default:
			fresh = append(fresh, VIPChange{Now: v})
		}
	}
	for _, v := range was {
		if before[v.Service] == v {
			gone = append(gone, VIPChange{Was: v})
		}
	}
	return slices.Concat(gone, changed, fresh)
}

// WithChanges returns vips with the changes applied, sorted by service.
func WithChanges(vips []*VIP, changes []VIPChange) []*VIP {
	is := make(map[string]*VIP, len(vips))
	for _, v := range vips {
		is[v.Service] = v
	}
	for _, c := range changes {
		if c.Now == nil {
			delete(is, c.Was.Service)
		} else {
			is[c.Now.Service] = c.Now
		}
	}
	return slices.SortedFunc(maps.Values(is), func(a, b *VIP) int {
		return strings.Compare(a.Service, b.Service)
	})
}
