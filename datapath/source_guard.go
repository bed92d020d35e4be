package datapath

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// SourceGuard keeps a port's workload to its own name: what it sends otherwise is dropped where it
// enters the port, and counted by kind. Allowed are IPv4, ARP and IPv6, untagged, from the MAC;
// with the IPs, and the link-local address that belongs to the MAC (RFC 4291, appendix A), as
// sender in all of them; but no router advertisements, redirects, and answers of DHCP.
// Key: (NS, Link).
type SourceGuard struct {
	NS   NS
	Link string // the bridge's side of the port, or with Out the workload's own link
	// Out says that what leaves by the link is judged: it has no other side that is heddle's.
	// Before Linux 5.16 that guards nothing.
	Out bool
	MAC MAC // zero, with Out: the link's own
	IPs []netip.Addr
	// Host says that the workload is the host itself, whose programs may send VXLAN only by way of
	// this port.
	Host bool
	// VM says that the workload is a virtual machine. What it asks DHCP servers and routers was
	// answered at its tap, and goes no further; its ARP and neighbour discovery are bounded.
	VM    bool
	Owner Owner

	// Sources are those for whom the workload routes: their IPv4 and IPv6 passes from its MAC, too,
	// unless they lie in Except.
	Sources, Except []netip.Prefix
}

// Forgery is the kind of what a source guard drops.
type Forgery string

const (
	ForgedMAC Forgery = "mac" // source MAC
	ForgedIP  Forgery = "ip"  // source address
	ForgedARP Forgery = "arp" // sender in ARP
	// sender, target or link-layer address in neighbour or router solicitations and neighbour
	// advertisements
	ForgedND    Forgery = "nd"
	ForgedRA    Forgery = "ra"    // router advertisements and redirects
	ForgedDHCP  Forgery = "dhcp"  // what DHCP and DHCPv6 servers send to clients
	ForgedVLAN  Forgery = "vlan"  // frames with a tag of IEEE 802.1Q or 802.1ad
	ForgedOther Forgery = "other" // neither IPv4 nor ARP nor IPv6
	Flooded     Forgery = "flood" // too much ARP or neighbour discovery of a virtual machine
)

// Key is the port's key.
func (l SourceGuard) Key() LinkKey { return LinkKey{l.NS, l.Link} }

// At is the port.
func (l SourceGuard) At() LinkKey { return l.Key() }

// For is the owner.
func (l SourceGuard) For() Owner   { return l.Owner }
func (SourceGuard) object() string { return "lock" }
func (l SourceGuard) line() string { return "lock " + l.String() }
func (l SourceGuard) same(o SourceGuard) bool {
	return l.MAC == o.MAC && l.Host == o.Host && l.Out == o.Out && l.VM == o.VM &&
		slices.Equal(l.IPs, o.IPs) &&
		slices.Equal(l.Sources, o.Sources) && slices.Equal(l.Except, o.Except) ||
		l.Allows() == o.Allows() // in another order, perhaps: that takes longer to see
}

// LinkLocal is the link-local address that belongs to the MAC.
func (m MAC) LinkLocal() netip.Addr {
	return netip.AddrFrom16([16]byte{
		0xfe, 0x80, 8: m[0] ^ 2, m[1], m[2], 0xff, 0xfe, m[3], m[4], m[5],
	})
}

// Allows names what the guard allows, whatever the order of its addresses.
func (l SourceGuard) Allows() string {
	ips := slices.SortedFunc(slices.Values(l.IPs), netip.Addr.Compare)
	out := strings.TrimSpace(l.MAC.String() + " " + strings.Trim(fmt.Sprint(ips), "[]"))
	if len(l.Sources) > 0 {
		out += fmt.Sprintf(" and %s but %s", l.Sources, l.Except)
	}
	if l.Host {
		out += " host"
	}
	if l.VM {
		out += " vm"
	}
	if l.Out {
		out += " out"
	}
	return out
}

func (l SourceGuard) String() string { return fmt.Sprintf("%s/%s %s", l.NS, l.Link, l.Allows()) }

// addSourceGuards guards ports before they are set up, and those that are not guarded as wanted.
func (d *differ) addSourceGuards() {
	for _, l := range d.want.SourceGuards {
		if have, ok := d.have.SourceGuards[l.Key()]; !ok || !have.same(l) || d.isNewLink(l.Key()) {
			d.do(SetSourceGuard{l})
		}
	}
}

// delSourceGuards takes guards away after their ports.
func (d *differ) delSourceGuards() {
	for _, l := range unwanted(d.have.SourceGuards, d.want.SourceGuards, SourceGuard.Key,
		compareLinks) {
		if !d.ending[l.NS] {
			d.do(DelSourceGuard{l})
		}
	}
}

// SetSourceGuard guards a port, or guards it otherwise, in one transaction.
type SetSourceGuard struct{ SourceGuard }

func (o SetSourceGuard) String() string { return "set lock " + o.SourceGuard.String() }

func (o SetSourceGuard) apply(s *State) { s.SourceGuards[o.Key()] = o.SourceGuard }

func (o SetSourceGuard) found(s *State) string {
	l, there := s.SourceGuards[o.Key()]
	return foundRow(there, l.same(o.SourceGuard), l.String())
}

// DelSourceGuard takes a port's guard away.
type DelSourceGuard struct{ SourceGuard }

func (o DelSourceGuard) String() string { return "delete lock " + o.SourceGuard.String() }

func (o DelSourceGuard) apply(s *State)    { delete(s.SourceGuards, o.Key()) }
func (DelSourceGuard) found(*State) string { return notWanted }
