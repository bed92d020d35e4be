package datapath

import (
	"fmt"
	"net/netip"
	"slices"
)

// Egress is the host's configuration for outbound traffic: packets from uplinks are forwarded and
// masqueraded. If forwarding was disabled before, all other forwarded traffic is dropped. The zero
// value disables egress.
type Egress struct {
	Uplinks string       // name prefix of the uplinks' host ends
	Pool4   netip.Prefix // the pool of uplink addresses
	Pool6   netip.Prefix

	// HostLinks lists the links that attach the host itself to networks. Traffic from one network is
	// never forwarded through them into another.
	HostLinks List[string]

	// Sources lists the SNAT addresses of individual uplinks. Other uplinks use the source address
	// that the host would choose.
	Sources List[UplinkSource]

	// Subnets lists the subnets of this node's networks. The same subnets may exist outside. A
	// client that connects to a published port from one of them is translated to the uplink's
	// address, so that the reply leaves the network.
	Subnets List[netip.Prefix]
}

// UplinkSource is the SNAT address of one uplink.
type UplinkSource struct {
	Inner  netip.Addr // the uplink's address in the network's namespace
	Source netip.Addr
}

func (u UplinkSource) String() string { return u.Inner.String() + "=" + u.Source.String() }

// HasIPv6 reports whether any network with an uplink has an IPv6 subnet.
func (e Egress) HasIPv6() bool {
	return slices.ContainsFunc(e.Subnets.All(), func(p netip.Prefix) bool { return p.Addr().Is6() })
}

// At returns the key of the host namespace.
func (Egress) At() LinkKey { return LinkKey{} }

// For returns the empty owner, which stands for the whole node.
func (Egress) For() Owner     { return "" }
func (Egress) object() string { return "egress" }

// egress is the object kind for State.Egress.
var egress = object{
	clone: func(to, from *State) { to.Egress = from.Egress },
	drift: func(cached, observed *State, counts map[string]uint64) {
		if cached.Egress != observed.Egress {
			counts[Egress{}.object()]++
		}
	},
	lines: func(s *State) []string {
		if s.Egress == (Egress{}) {
			return nil
		}
		return []string{
			fmt.Sprintf("egress %s* %s %s", s.Egress.Uplinks, s.Egress.Pool4, s.Egress.Pool6),
		}
	},
}

// SetEgress enables forwarding and masquerading for uplinks on the host.
type SetEgress struct{ Egress }

func (o SetEgress) String() string { return "set egress for " + o.Uplinks + "*" }

func (o SetEgress) apply(s *State) { s.Egress = o.Egress }

func (SetEgress) describeObserved(*State) string {
	return "missing rules, forwarding or accept rule in a third-party chain"
}

// DelEgress undoes SetEgress.
type DelEgress struct{ Egress }

func (DelEgress) String() string { return "delete egress" }

func (DelEgress) apply(s *State)                 { s.Egress = Egress{} }
func (DelEgress) describeObserved(*State) string { return notWanted }

func (d *differ) addEgress() {
	if d.want.Egress != (Egress{}) && d.have.Egress != d.want.Egress {
		d.emit(SetEgress{d.want.Egress})
	}
}

func (d *differ) delEgress() {
	if d.want.Egress == (Egress{}) && d.have.Egress != (Egress{}) {
		d.emit(DelEgress{})
	}
}
