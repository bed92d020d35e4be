package pair

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// ReasonNAT is the reason for a relayed path that says no more than the nodes' records do.
const ReasonNAT = "one of the two nodes is behind NAT"

// ReasonFamily is the reason for a relayed path between an IPv4-only and an IPv6-only node.
const ReasonFamily = "the two nodes have no address family in common"

// ReasonDiverted is the reason for a path that only WireGuard has left.
const ReasonDiverted = "WireGuard gets no reply at the peer's address"

// Describe returns the route for operators, or the zero value if it is direct to the advertise address.
func (p Pair) Describe() overlay.PeerPath {
	switch {
	case !p.IsDirect():
		return overlay.PeerPath{Kind: overlay.PathRelayed, Reason: p.whyIndirect(), EncryptedOnly: !p.CarriesVXLAN()}
	case !p.Addr.IsValid() && !p.HasNAT():
		return overlay.PeerPath{}
	}
	return overlay.PeerPath{
		Kind: overlay.PathDirect, Addr: p.GossipAddr(), Reason: p.whyDirect(), EncryptedOnly: !p.CarriesVXLAN(),
	}
}

// DescribeTunnel combines the description of the route with what the tunnel's probes show.
func (p Pair) DescribeTunnel(route, probed overlay.PeerPath) overlay.PeerPath {
	isOnlyDiverted := p.IsDirect() && !p.HasNAT()
	if probed.Kind == "" || isOnlyDiverted && (!p.IsDiverted() || probed.Addr.Addr() == p.Use().Tunnel) {
		return route
	}

	probed.EncryptedOnly = route.EncryptedOnly
	sameAddress := probed.Loss < 1 && probed.Addr.Addr() == route.Addr.Addr()
	agree := route.Kind == probed.Kind && (probed.Kind == overlay.PathRelayed || sameAddress)
	switch {
	case isOnlyDiverted:
		probed.Reason = ReasonDiverted
	case agree && route.Reason != ReasonNAT && route.Loss < 1:
		probed.Reason = route.Reason
	}
	return probed
}

func (p Pair) whyDirect() string {
	isPublished := p.isPublished(p.Addr)
	switch {
	case !p.Addr.IsValid():
		return "the peer is not behind NAT"
	case !isPublished && p.Peer.Host != "":
		return "the current address of " + p.Peer.Host
	case !isPublished:
		return "the current address of " + p.Hint
	case p.Addr.Is6():
		return "both nodes have IPv6"
	case !overlay.IsPublic(p.Addr):
		return "same private network"
	}
	return "another address of the peer"
}

func (p Pair) whyIndirect() string {
	switch {
	case !p.sharesFamily():
		return ReasonFamily
	case p.HasNAT():
		return ReasonNAT
	case p.Unreached:
		return "this node cannot connect to the peer"
	}
	return "gossip packets do not pass in both directions"
}

func (p Pair) sharesFamily() bool {
	theirs := Pair{Self: p.Peer}.ownAddrs()
	return len(theirs) == 0 || slices.ContainsFunc(p.ownAddrs(), func(own netip.Addr) bool {
		return slices.ContainsFunc(theirs, func(a netip.Addr) bool { return a.Is4() == own.Is4() })
	})
}
