package pair

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// maxResolved is how many addresses of one name are tried.
const maxResolved = 4

// Candidate is an address at which a peer may be listening.
type Candidate struct {
	Addr netip.Addr
	// ControlPort is set if the user has named the address, which proves only that port.
	ControlPort uint16
}

// Resolved has the current addresses of a pair's names.
type Resolved struct {
	Host, Hint []netip.Addr
	HintPort   uint16
}

// Candidates returns the addresses to probe, best first. The advertise address is usually preferred,
// because firewalls are configured for it.
func (p Pair) Candidates(names Resolved) (all []Candidate) {
	add := func(a netip.Addr, controlPort uint16) {
		i := slices.IndexFunc(all, func(c Candidate) bool { return c.Addr == a })
		if i < 0 {
			all = append(all, Candidate{Addr: a, ControlPort: controlPort})
		} else if controlPort != 0 {
			all[i].ControlPort = controlPort
		}
	}
	addNamed := func(addrs []netip.Addr, controlPort uint16) {
		for _, a := range addrs[:min(len(addrs), maxResolved)] {
			if p.isOtherHost(a) {
				add(a, controlPort)
			}
		}
	}

	if p.avoidsHairpin() {
		add(p.Peer.Private, 0)
	}
	if !p.Peer.NATed() {
		add(p.Peer.Gossip.Addr(), 0)
	}
	addNamed(names.Host, 0)
	// A DNS outage must not move a working route, because the peer's VXLAN packets would not follow.
	if isNamed := p.Peer.Host != "" && p.Addr.IsValid() && !p.isPublished(p.Addr); isNamed && len(names.Host) == 0 {
		add(p.Addr, p.ControlPort)
	}
	if !p.Confined {
		addNamed(names.Hint, names.HintPort)
	}
	for _, a := range p.publishedAddrs() {
		add(a, 0)
	}
	if p.Addr.IsValid() { // it may have come from a name that does not resolve at the moment
		add(p.Addr, p.ControlPort)
	}
	return all
}

// avoidsHairpin reports whether this node advertises its own address in what may be the site of a peer
// behind NAT. The peer accepts VXLAN only from that address, which hairpin NAT would replace.
func (p Pair) avoidsHairpin() bool {
	own := p.Self.Gossip.Addr()
	isTranslated := p.Self.NATed() || p.Self.Private.IsValid()
	return !isTranslated && p.mayReach(p.Peer.Private) && siteOf(own).Contains(p.Peer.Private)
}

// publishedAddrs returns the peer's further addresses that this node may be able to reach, private
// ones first.
func (p Pair) publishedAddrs() (all []netip.Addr) {
	if p.mayReach(p.Peer.Private) {
		all = append(all, p.Peer.Private)
	}
	if p.Confined {
		return all
	}
	for _, public := range []bool{false, true} {
		for _, a := range p.Peer.Addrs {
			if overlay.IsPublic(a) == public && p.mayReach(a) {
				all = append(all, a)
			}
		}
	}
	return all
}

// isPublished reports whether the peer's record lists an address beside the advertised one.
func (p Pair) isPublished(a netip.Addr) bool {
	return a == p.Peer.Private || slices.Contains(p.Peer.Addrs, a)
}

// ownAddrs returns this node's local addresses.
func (p Pair) ownAddrs() []netip.Addr {
	own := []netip.Addr{p.Self.Private}
	if !p.Self.Private.IsValid() {
		own = []netip.Addr{p.Self.DataPath(), p.Self.Gossip.Addr()}
	}
	return slices.DeleteFunc(append(own, p.Self.Addrs...), func(a netip.Addr) bool {
		return !a.IsValid() || overlay.IsRelayedAddr(a)
	})
}

// isOtherHost keeps a record or a name from directing probes at this host, or at a multicast group.
func (p Pair) isOtherHost(a netip.Addr) bool {
	return a.IsGlobalUnicast() && !overlay.IsRelayedAddr(a) && !slices.Contains(p.ownAddrs(), a)
}

// mayReach reports whether an address of the peer is worth a probe. A private one needs a private
// address on this side. NATed nodes are in many unrelated sites, so theirs must also be nearby.
func (p Pair) mayReach(a netip.Addr) bool {
	return p.isOtherHost(a) && slices.ContainsFunc(p.ownAddrs(), func(own netip.Addr) bool {
		switch {
		case own.Is4() != a.Is4():
			return false
		case overlay.IsPublic(a):
			return true
		case p.Peer.NATed():
			return siteOf(own).Contains(a)
		}
		return !overlay.IsPublic(own)
	})
}

// siteOf returns the largest prefix that one site commonly uses.
func siteOf(a netip.Addr) netip.Prefix {
	if a.Is4() {
		return netip.PrefixFrom(a, 16)
	}
	return netip.PrefixFrom(a, 48)
}

// HasNames reports whether the peer's address can change without a new record.
func (p Pair) HasNames() bool {
	return p.Peer.Host != "" || p.Hint != "" && !p.Confined && p.Hint != p.Peer.Control.String()
}

// HasAlternatives reports whether the peer may be at another address than the advertised one.
func (p Pair) HasAlternatives() bool { return p.HasNames() || len(p.publishedAddrs()) > 0 }

// NeedsProbe reports whether the assumed route is too doubtful to wait for it to fail. That is never
// so among the hosts of a LAN, even if they have several addresses.
func (p Pair) NeedsProbe() bool {
	if p.Peer.NATed() {
		return p.HasAlternatives()
	}
	return p.HasNames() || p.mayReach(p.Peer.Private) || p.lacksFamily() && p.HasAlternatives()
}

// IsPlain reports whether the route is direct to the advertise address, with no reason to doubt that.
func (p Pair) IsPlain() bool { return p.Route == Route{} && !p.HasNAT() && !p.NeedsProbe() }

// HasOneRoute reports whether there is nothing to check while no member reaches the peer.
func (p Pair) HasOneRoute() bool { return p.IsPlain() && !p.HasAlternatives() }

// IsOnlyAddresses reports whether the route is direct, and differs from the assumed one only by proven
// addresses that do not depend on DNS.
func (p Pair) IsOnlyAddresses() bool {
	return p.Route != Route{} && p.Route == Route{Addr: p.Addr, Spare: p.Spare} && !p.HasNAT() && !p.HasNames()
}

// lacksFamily reports whether this node has no address in the family that the peer advertises.
func (p Pair) lacksFamily() bool {
	is4 := p.Peer.Gossip.Addr().Is4()
	return !slices.ContainsFunc(p.ownAddrs(), func(own netip.Addr) bool { return own.Is4() == is4 })
}

// Result is the outcome of probing a candidate. Greater is better.
type Result int

const (
	Silent        Result = iota // no host responded
	Refused                     // the port is closed, as it is while a daemon restarts
	Foreign                     // another identity responded
	Busy                        // a host accepted the connection, but did not finish the handshake
	ProvenControl               // the peer responded, but only on its control port
	Proven
)

// Attempt is a probed candidate.
type Attempt struct {
	Candidate
	Result Result
}

// Best returns the best result of any attempt.
func Best(attempts []Attempt) (best Result) {
	for _, a := range attempts {
		best = max(best, a.Result)
	}
	return best
}

// WithAddress returns the route after probes of the candidates, in their order. If the peer responds
// nowhere, the route stays, because its workloads keep running while its daemon restarts.
func (p Pair) WithAddress(attempts []Attempt) Route {
	resultAt := func(a netip.Addr) Result {
		if i := slices.IndexFunc(attempts, func(t Attempt) bool { return t.Addr == a }); i >= 0 {
			return attempts[i].Result
		}
		return Silent
	}

	r, best := p.Route, Best(attempts)
	inUse := resultAt(p.GossipAddr().Addr())
	if best < ProvenControl || inUse == Busy {
		if inUse == Foreign && r.Addr.IsValid() {
			r = r.AfterMove()
		}
		if resultAt(r.Spare) == Foreign {
			r.Spare = netip.Addr{}
		}
		return r
	}

	chosen := attempts[slices.IndexFunc(attempts, func(a Attempt) bool { return a.Result == best })]
	r = Route{ControlOnly: best == ProvenControl, Mode: r.Mode, Relay: r.Relay, PeerRelay: r.PeerRelay}
	if chosen.Addr != p.Peer.Gossip.Addr() {
		r.Addr = chosen.Addr
	}
	if chosen.ControlPort != p.Peer.Control.Port() {
		r.ControlPort = chosen.ControlPort
	}
	if private := p.Peer.Private; private != chosen.Addr && resultAt(private) >= ProvenControl {
		r.Spare = private
	}
	return r
}
