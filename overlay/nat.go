package overlay

import (
	"cmp"
	"crypto/sha256"
	"net/netip"
	"slices"
)

// RelayLabel is the node label that, with the value "true", makes a node a preferred relay.
const RelayLabel = "heddle.relay"

// MaxRelays is the maximum number of relays in a cluster.
const MaxRelays = 3

// relayedPrefix is the discard-only prefix of RFC 6666, so no real host has an address in it.
var relayedPrefix = netip.MustParsePrefix("100::/64")

// RelayedAddr returns the placeholder that a NATed node has as its control and gossip address. It
// is unique and never changes, unlike the node's public and private addresses.
func RelayedAddr(node NodeID) netip.Addr {
	addr := relayedPrefix.Addr().As16()
	sum := sha256.Sum256([]byte(node))
	copy(addr[8:], sum[:])
	return netip.AddrFrom16(addr)
}

// IsRelayedAddr reports whether a is the placeholder address of a NATed node.
func IsRelayedAddr(a netip.Addr) bool { return relayedPrefix.Contains(a) }

// NATed reports whether the node can be reached only through relays.
func (n Node) NATed() bool { return IsRelayedAddr(n.Control.Addr()) }

// NATed reports whether the node can be reached only through relays. Its data-path address is then
// a local one, which other nodes may have too.
func (r NodeRecord) NATed() bool { return IsRelayedAddr(r.Control.Addr()) }

// DisplayAddr returns a control or gossip address as text, or "NAT" for that of a NATed node.
func DisplayAddr(a netip.AddrPort) string {
	if IsRelayedAddr(a.Addr()) {
		return "NAT"
	}
	return a.String()
}

// Relays returns the nodes that relay traffic to and from NATed nodes, or nil if no node is NATed.
// Nodes with RelayLabel come first, then managers, then the oldest reachable workers.
func Relays(nodes map[NodeID]Node) (relays []NodeID) {
	anyNATed := false
	for _, n := range nodes {
		anyNATed = anyNATed || n.NATed()
	}
	if !anyNATed {
		return nil
	}

	for id, n := range nodes {
		if !n.NATed() {
			relays = append(relays, id)
		}
	}
	slices.SortFunc(relays, func(a, b NodeID) int {
		return cmp.Or(RelayRank(nodes[a])-RelayRank(nodes[b]), cmp.Compare(nodes[a].Number, nodes[b].Number))
	})
	return relays[:min(len(relays), MaxRelays)]
}

// RelayRank is lower for a node that is preferred as a relay. It is at most 2.
func RelayRank(n Node) int {
	switch {
	case n.Labels[RelayLabel] == "true":
		return 0
	case n.Role == Manager:
		return 1
	}
	return 2
}
