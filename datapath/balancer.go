package datapath

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// Balancer balances what programs in a namespace send to service addresses: there, before it
// leaves. Key: NS.
type Balancer struct {
	NS     NS
	Served []Served // where two networks have a VIP of the same address, that of the first counts
	// PerPacket disables socket-level balancing: nftables rules translate TCP as well.
	PerPacket bool
}

// Served are the VIPs of a network, for all who are in it.
type Served struct {
	Network string // its ID, or that of the one endpoint in it that they are for
	VIPs    []*VIP // sorted by service, no address twice
}

// VIPs are those that count, sorted by service, no address twice.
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

// VIP is a service's address, or one of each family. It is never changed: what is the same pointer
// in two Balancers or Configs is the same, so that to compare them costs little.
type VIP struct {
	Service string // its ID
	Addrs   []netip.Addr
	Ports   []VIPPort
	NoTCP   *VIP // without its ports of TCP: itself where it has none, nil where it has no others
}

// NewVIP makes a VIP.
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

// WithoutTCP are the VIPs that have ports of UDP or SCTP, with those alone.
func WithoutTCP(vips []*VIP) (out []*VIP) {
	for _, v := range vips {
		if v.NoTCP != nil {
			out = append(out, v.NoTCP)
		}
	}
	return out
}

// VIPPort is a port of a VIP. A new connection, or UDP flow, goes to one of the Backends of its own
// family, each as likely as another; without any it is refused at once, as is what is for a port
// that is none. Flows go on while their backend is among Backends or Kept; others end.
//
// Port 0 stands for every port of the protocol that has no VIPPort of its own. Its backends have
// port 0 too, and the destination port is not translated.
type VIPPort struct {
	Proto    string // "tcp", "udp" or "sctp"
	Port     uint16
	Backends []netip.AddrPort // sorted; one with a higher weight stands several times
	Kept     []netip.AddrPort // sorted
}

// Front is where a VIP takes connections.
type Front struct {
	Addr  netip.Addr
	Proto string
	Port  uint16
}

// VIPChange is what has become of a VIP. Was is nil where it is new, and Now where it is gone.
type VIPChange struct{ Was, Now *VIP }

// ErrOtherGeneration says that the rules of a namespace are not of the generation that a change was
// for: others have changed some.
var ErrOtherGeneration = errors.New("others have changed rules meanwhile")

// Traffic is how many new connections and UDP flows a balancer has led to a backend of a service,
// since the backend has its place in the rules: a change of the service's backends may begin to
// count anew.
type Traffic struct {
	Service string
	Backend netip.Addr
	Flows   uint64
}

// Standing is what is there of a Balancer.
type Standing struct {
	Generation uint32 // of all rules in the namespace: it changes with any of them
	There      bool   // there is something of heddle's
	Sound      bool   // what all VIPs share is there; without it all is to be made anew
	// VIPs are sorted; of those that are not wanted so there is where they lead, and an ID of their
	// own if no wanted one has their address.
	VIPs []*VIP
}

// HasTCP says whether a port is TCP's.
func (v *VIP) HasTCP() bool {
	return slices.ContainsFunc(v.Ports, func(p VIPPort) bool { return p.Proto == "tcp" })
}

// Has says whether an address is the VIP's.
func (v *VIP) Has(a netip.Addr) bool { return v != nil && slices.Contains(v.Addrs, a) }

// Addresses are the VIP's; none of nil.
func (v *VIP) Addresses() []netip.Addr {
	if v == nil {
		return nil
	}
	return v.Addrs
}

// Fronts are the VIP's addresses with its ports; none of nil.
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

// At is the port of a front; ok is false where the VIP has no such.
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

// Behind are the backends of a front, which are of its family.
func (p VIPPort) Behind(f Front) (out []netip.AddrPort) {
	for _, b := range p.Backends {
		if b.Addr().Is4() == f.Addr.Is4() {
			out = append(out, b)
		}
	}
	return out
}

// Equal says whether two VIPs lead to the same.
func (v *VIP) Equal(o *VIP) bool {
	return v.Service == o.Service && slices.Equal(v.Addrs, o.Addrs) &&
		slices.EqualFunc(v.Ports, o.Ports, func(a, b VIPPort) bool {
			return a.Proto == b.Proto && a.Port == b.Port && slices.Equal(a.Backends, b.Backends) &&
				slices.Equal(a.Kept, b.Kept)
		})
}

// Keeps says whether a flow to a backend goes on.
func (p VIPPort) Keeps(b netip.AddrPort) bool {
	return slices.Contains(p.Backends, b) || slices.Contains(p.Kept, b)
}

// Ends says whether flows of one of the protocols may have to end because of the change: those to a
// backend that was used or kept, and isn't now.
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

// ChangedVIPs is what has changed between two lists of VIPs: first those that are gone, then those
// that lead elsewhere, then the new ones. One with other addresses is gone and new: its addresses
// may have been another's.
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

// WithChanges are the VIPs after the changes, sorted.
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
