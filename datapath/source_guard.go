package datapath

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// SourceGuard is the anti-spoofing filter on a workload's port. It accepts untagged IPv4, ARP and
// IPv6 frames from MAC whose sender is one of IPs or the MAC's link-local address (RFC 4291,
// appendix A), except router advertisements, redirects and DHCP server replies. Everything else is
// dropped as it enters the port, and counted by kind. Key: (NS, Link).
type SourceGuard struct {
	NS   NS
	Link string // the bridge port or, with Egress, the workload's own link
	// Egress filters on egress, for a link that has no peer under heddle's control. It has no effect
	// before Linux 5.16.
	Egress bool
	MAC    MAC // with Egress, zero means the link's own MAC
	IPs    []netip.Addr
	// Host means that the workload is the host itself, whose processes may send VXLAN only through
	// this port.
	Host bool
	// VM means that the workload is a virtual machine. Its DHCP requests and router solicitations
	// are answered at its tap and go no further, and its ARP and neighbour discovery are
	// rate-limited.
	VM    bool
	Owner Owner

	// Sources lists the prefixes that the workload routes for. Packets from them are also accepted
	// from its MAC, unless their source is in Except.
	Sources, Except []netip.Prefix

	// Shaper, if set, names the ifb device in NS through which accepted frames pass before they
	// reach the bridge. Package kernel fills in ShaperIndex.
	Shaper      string
	ShaperIndex int32
	// Proves marks accepted frames, for GuardProof. A guard with a Shaper always does.
	Proves bool
}

// SpoofKind is the reason why a source guard dropped a frame.
type SpoofKind string

const (
	SpoofedMAC SpoofKind = "mac" // source MAC
	SpoofedIP  SpoofKind = "ip"  // source address
	SpoofedARP SpoofKind = "arp" // sender in ARP
	// sender, target or link-layer address in neighbour or router solicitations and neighbour
	// advertisements
	SpoofedND    SpoofKind = "nd"
	SpoofedRA    SpoofKind = "ra"    // router advertisements and redirects
	SpoofedDHCP  SpoofKind = "dhcp"  // DHCP and DHCPv6 server replies
	SpoofedVLAN  SpoofKind = "vlan"  // IEEE 802.1Q or 802.1ad tagged frames
	SpoofedOther SpoofKind = "other" // neither IPv4 nor ARP nor IPv6
	Flooded      SpoofKind = "flood" // a virtual machine's ARP or neighbour discovery over the rate limit
)

// Key returns the port's key.
func (l SourceGuard) Key() LinkKey { return LinkKey{l.NS, l.Link} }

// At returns the key of its port.
func (l SourceGuard) At() LinkKey { return l.Key() }

// For returns the owner.
func (l SourceGuard) For() Owner   { return l.Owner }
func (SourceGuard) object() string { return "lock" }
func (l SourceGuard) line() string { return "lock " + l.String() }
func (l SourceGuard) same(o SourceGuard) bool {
	sameSettings := l.MAC == o.MAC && l.Host == o.Host && l.Egress == o.Egress && l.VM == o.VM &&
		l.Shaper == o.Shaper && l.Proves == o.Proves
	if sameSettings && slices.Equal(l.IPs, o.IPs) &&
		slices.Equal(l.Sources, o.Sources) && slices.Equal(l.Except, o.Except) {
		return true
	}
	return l.Allows() == o.Allows() // slower, but ignores the order of addresses
}

// LinkLocal returns the IPv6 link-local address derived from the MAC.
func (m MAC) LinkLocal() netip.Addr {
	return netip.AddrFrom16([16]byte{
		0xfe, 0x80, 8: m[0] ^ 2, m[1], m[2], 0xff, 0xfe, m[3], m[4], m[5],
	})
}

// Allows describes what the guard accepts. The result does not depend on the order of IPs.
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
	if l.Egress {
		out += " out"
	}
	if l.Proves {
		out += " proves"
	}
	if l.Shaper != "" {
		out += " via " + l.Shaper
	}
	if l.ShaperIndex != 0 { // the rule refers to the index, which changes if the device is recreated
		out += fmt.Sprint(" index ", l.ShaperIndex)
	}
	return out
}

func (l SourceGuard) String() string { return fmt.Sprintf("%s/%s %s", l.NS, l.Link, l.Allows()) }

// addSourceGuards installs missing or outdated guards. It runs before ports are brought up.
func (d *differ) addSourceGuards() {
	for _, l := range d.want.SourceGuards {
		have, ok := d.have.SourceGuards[l.Key()]
		hasNewShaper := l.Shaper != "" && d.isNewLink(LinkKey{l.NS, l.Shaper})
		if !ok || !have.same(l) || d.isNewLink(l.Key()) || hasNewShaper {
			d.emit(SetSourceGuard{l})
		}
	}
}

// delSourceGuards removes stale guards. It runs after their ports are deleted.
func (d *differ) delSourceGuards() {
	for _, l := range stale(d.have.SourceGuards, d.want.SourceGuards, SourceGuard.Key,
		compareLinks) {
		if !d.removedNS[l.NS] {
			d.emit(DelSourceGuard{l})
		}
	}
}

// SetSourceGuard installs or replaces a port's guard in one transaction.
type SetSourceGuard struct{ SourceGuard }

func (o SetSourceGuard) String() string { return "set source guard " + o.SourceGuard.String() }

func (o SetSourceGuard) apply(s *State) { s.SourceGuards[o.Key()] = o.SourceGuard }

func (o SetSourceGuard) describeObserved(s *State) string {
	l, exists := s.SourceGuards[o.Key()]
	return describeRow(exists, l.same(o.SourceGuard), l.String())
}

// DelSourceGuard removes a port's guard.
type DelSourceGuard struct{ SourceGuard }

func (o DelSourceGuard) String() string { return "delete source guard " + o.SourceGuard.String() }

func (o DelSourceGuard) apply(s *State)               { delete(s.SourceGuards, o.Key()) }
func (DelSourceGuard) describeObserved(*State) string { return notWanted }
