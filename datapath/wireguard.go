package datapath

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"net/netip"
	"slices"
)

// WireGuardAttr holds the attributes of a WireGuard device. Its UDP socket is always in the host
// namespace.
type WireGuardAttr struct {
	Key  PrivateKey
	Port uint16 // UDP
}

// TunnelUplink is the veth from an encrypted network's namespace to that of the WireGuard devices. It
// has no addresses, and only the fast path uses it.
const TunnelUplink = "wg-uplink"

// PrivateKey is a Curve25519 private key. It is redacted when formatted.
type PrivateKey [32]byte

func (PrivateKey) String() string { return "(private key)" }

func (PrivateKey) GoString() string { return "(private key)" }

// PublicKey is a Curve25519 public key.
type PublicKey [32]byte

func (k PublicKey) String() string { return base64.StdEncoding.EncodeToString(k[:]) }

// WGPeer is a peer of a WireGuard device. Key: (NS, Link, Key).
type WGPeer struct {
	NS    NS
	Link  string
	Key   PublicKey
	Owner Owner

	// Endpoint is where WireGuard sends to. The reconciler writes it only when it adds the peer; see WGMove.
	Endpoint netip.AddrPort

	Address   netip.Addr // the peer's allowed IP
	Address6  netip.Addr // a second allowed IP, which is IPv6, if Address is IPv4; usually zero
	Keepalive bool       // keep the session alive while idle
}

func (p WGPeer) text() string {
	s := fmt.Sprintf("%s/%s %s address %s", p.NS, p.Link, p.Key, p.Address)
	if p.Address6.IsValid() {
		s += " and " + p.Address6.String()
	}
	if p.Keepalive {
		s += " keepalive"
	}
	return s
}

// ID returns the key that identifies the peer across all devices.
func (p WGPeer) ID() WGPeerKey { return WGPeerKey{p.NS, p.Link, p.Key} }

// At returns the key of the peer's device.
func (p WGPeer) At() LinkKey { return LinkKey{p.NS, p.Link} }

// For returns the owner.
func (p WGPeer) For() Owner   { return p.Owner }
func (WGPeer) object() string { return "wireguard" }

// WGPeerKey is the key of a WireGuard peer.
type WGPeerKey struct {
	NS   NS
	Link string
	Key  PublicKey
}

func (p WGPeer) line() string {
	return fmt.Sprintf("wireguard peer %s at %s", p.text(), p.Endpoint)
}

func (p WGPeer) same(o WGPeer) bool {
	return p.Address == o.Address && p.Address6 == o.Address6 && p.Keepalive == o.Keepalive
}

// WGSession is an observed peer, with the state of its session.
type WGSession struct {
	WGPeer
	Live        bool // a session is established
	Handshaking bool // the peer has begun its first handshake
}

// WGMove changes the endpoint of an existing peer. It is not an Op, because WireGuard roams faster than
// the reconciler reads. The zero value changes nothing.
type WGMove struct {
	To    netip.AddrPort
	Greet bool // send a keepalive or an initiation at once, so that the peer roams too
}

// SetWGPeer adds or updates a WireGuard peer. A zero Endpoint keeps the current one.
type SetWGPeer struct{ WGPeer }

func (o SetWGPeer) String() string {
	if !o.Endpoint.IsValid() {
		return "set wireguard peer " + o.text()
	}
	return fmt.Sprintf("set wireguard peer %s at %s", o.text(), o.Endpoint)
}

// apply takes the address from any other peer, because an allowed IP belongs to one peer per
// device.
func (o SetWGPeer) apply(s *State) {
	for k, p := range s.WGPeers {
		if k.NS == o.NS && k.Link == o.Link && p.Address == o.Address {
			p.Address = netip.Addr{}
			s.WGPeers[k] = p
		}
	}

	o.Endpoint = cmp.Or(o.Endpoint, s.WGPeers[o.ID()].Endpoint)
	s.WGPeers[o.ID()] = o.WGPeer
}

func (o SetWGPeer) describeObserved(s *State) string {
	_, exists := s.WGPeers[o.ID()]
	return describeRow(exists, false, "another address or keepalive")
}

// DelWGPeer removes a WireGuard peer, with its session.
type DelWGPeer struct{ WGPeer }

func (o DelWGPeer) String() string { return "delete wireguard peer " + o.text() }

func (o DelWGPeer) apply(s *State) { delete(s.WGPeers, o.ID()) }

func (DelWGPeer) describeObserved(*State) string { return notWanted }

// addWGPeers adds and updates WireGuard peers.
func (d *differ) addWGPeers() {
	for _, p := range d.want.WGPeers {
		have, ok := d.have.WGPeers[p.ID()]
		switch {
		case !ok || d.isNewLink(p.At()):
			d.emit(SetWGPeer{p})
		case !have.same(p):
			p.Endpoint = netip.AddrPort{} // keeps the current one
			d.emit(SetWGPeer{p})
		}
	}
}

func (d *differ) delWGPeers() {
	for _, p := range stale(d.have.WGPeers, d.want.WGPeers, WGPeer.ID, compareWGPeers) {
		if d.survives(p.At()) {
			d.emit(DelWGPeer{p})
		}
	}
}

func compareWGPeers(a, b WGPeerKey) int {
	return cmp.Or(compareLinks(LinkKey{a.NS, a.Link}, LinkKey{b.NS, b.Link}),
		slices.Compare(a.Key[:], b.Key[:]))
}

// WGEvent reports the configuration of a WireGuard device and its peers, without their endpoints
// and owners.
type WGEvent struct {
	Link      LinkKey
	WireGuard WireGuardAttr
	Peers     []WGPeer
}

func (n WGEvent) Key() any { return struct{ wireguard LinkKey }{n.Link} }

func (n WGEvent) matches(b *indexedState) bool {
	have, exists := b.Links[n.Link]
	if !exists || have.Kind != WireGuard {
		return true // a LinkEvent covers this case
	}

	peers := 0
	for k := range b.WGPeers {
		if k.NS == n.Link.NS && k.Link == n.Link.Name {
			peers++
		}
	}

	for _, p := range n.Peers {
		if have, exists := b.WGPeers[p.ID()]; !exists || !have.same(p) {
			return false
		}
	}
	return have.WireGuard == n.WireGuard && peers == len(n.Peers)
}
