package datapath

import (
	"fmt"
	"net/netip"
	"slices"
)

// Egress is the host's part in letting workloads out: what comes from uplinks is forwarded, and
// hides behind the host's addresses. Where forwarding was off, what others would forward through
// it is dropped. The zero value wants none of it.
type Egress struct {
	Uplinks string       // how the host's ends of uplinks begin
	Pool4   netip.Prefix // their addresses
	Pool6   netip.Prefix

	// Inside are links by which the host itself is in networks: nothing leaves a network by them
	// into another.
	Inside List[string]

	// Sources are the addresses behind which single uplinks hide; others have the one by which the
	// host would send.
	Sources List[UplinkSource]

	// Subnets are those of networks here. Outside there may be the same: who comes to a published
	// port from there has the uplink's address inside, so that the answer leaves the network.
	Subnets List[netip.Prefix]
}

// UplinkSource is the address behind which an uplink hides.
type UplinkSource struct {
	Near   netip.Addr // the uplink's, in the network's namespace
	Source netip.Addr
}

func (u UplinkSource) String() string { return u.Near.String() + "=" + u.Source.String() }

// HasIPv6 reports whether any network with an uplink has an IPv6 subnet.
func (e Egress) HasIPv6() bool {
	return slices.ContainsFunc(e.Subnets.All(), func(p netip.Prefix) bool { return p.Addr().Is6() })
}

// At is the host.
func (Egress) At() LinkKey { return LinkKey{} }

// For is the node as a whole.
func (Egress) For() Owner     { return "" }
func (Egress) object() string { return "egress" }

// egress is what a State has of it.
var egress = object{
	name:  "egress",
	clone: func(to, from *State) { to.Egress = from.Egress },
	drift: func(believed, seen *State) uint64 {
		if believed.Egress == seen.Egress {
			return 0
		}
		return 1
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

// SetEgress makes the host forward for uplinks, and hides what they send.
type SetEgress struct{ Egress }

func (o SetEgress) String() string { return "set egress for " + o.Uplinks + "*" }

func (o SetEgress) apply(s *State) { s.Egress = o.Egress }

func (SetEgress) found(*State) string {
	return "rules, forwarding or an accept in another's chain missing"
}

// DelEgress takes that back.
type DelEgress struct{ Egress }

func (DelEgress) String() string { return "delete egress" }

func (DelEgress) apply(s *State)      { s.Egress = Egress{} }
func (DelEgress) found(*State) string { return notWanted }

func (d *differ) addEgress() {
	if d.want.Egress != (Egress{}) && d.have.Egress != d.want.Egress {
		d.do(SetEgress{d.want.Egress})
	}
}

func (d *differ) delEgress() {
	if d.want.Egress == (Egress{}) && d.have.Egress != (Egress{}) {
		d.do(DelEgress{})
	}
}
