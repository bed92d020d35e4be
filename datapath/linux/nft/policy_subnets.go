package nft

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// crossSubnetRules returns the bridge's rules for traffic between members that use their gateways.
//
// Each node then routes only one direction, so the callee's node cannot tell a reply from a new UDP
// datagram and passes both. The caller's node can: it remembers its members' calls, and checks what
// other nodes have routed to them. As nft would print it, abridged, for one family:
//
//	ether daddr GATEWAY udp ip daddr @members4 jump routed-track  # see addTrackChain
//	ether saddr @routers ether daddr @local udp ip saddr SUBNET goto routed-in
//	chain routed-in { jump routed-track; jump routed-calls; jump routed-replies; goto deny }
//	chain routed-reply { KNOWN_UDP_FLOW accept }
//	chain routed-output { type filter hook output priority -300; udp ip saddr @members4 jump routed-track }
//
// In both hooks, a TCP segment to a port in listenersSet must also be a call.
func (t *policyTable) crossSubnetRules() (rules [][]expr.Any) {
	if !t.p.Asymmetric {
		return nil
	}
	t.addRoutedFlowChains()

	udp := protocolIs(unix.IPPROTO_UDP)
	toGateway := payloadIs(atLink, 0, t.p.Gateway[:])
	for _, f := range families {
		rules = append(rules, slices.Concat(toGateway, udp, t.isFamily(f), t.isMember(f, receiver), jumpTo("routed-track")),
			append(macIn(sender, routersSet), t.routedListenerRule(f)...))
	}

	fromRouter := slices.Concat(udp, macIn(sender, routersSet), macIn(receiver, localSet))
	for _, subnet := range t.p.Subnets {
		f := familyOf(subnet.Addr())
		fromSubnet := append([]expr.Any{f.loadAddr(sender, 1)}, inPrefix(subnet, expr.CmpOpEq)...)
		rules = append(rules, slices.Concat(fromRouter, t.isFamily(f), fromSubnet, goTo("routed-in")))
	}
	return rules
}

func (t *policyTable) addRoutedFlowChains() {
	var sets []flowSets
	var reply, output [][]expr.Any
	for _, f := range families {
		s := t.routedFlows(f)
		sets = append(sets, s)
		reply = append(reply, acceptIf(s.isToCaller()), acceptIf(t.isToGuestPort(f)))

		// This node itself routes the requests to the backend of an ingress port.
		output = append(output, slices.Concat(protocolIs(unix.IPPROTO_UDP), t.isFamily(f), t.isMember(f, sender), jumpTo("routed-track")))
		if !t.p.Audit { // the routed table has counted the packet already
			output = append(output, t.routedListenerRule(f))
		}
	}

	var fragments [][]expr.Any
	for _, match := range laterFragments() { // useless without the first fragment
		fragments = append(fragments, acceptIf(match))
	}

	// One of the MACs in these frames is a router's.
	byAddress := *t
	byAddress.byAddress = true
	byAddress.addTrackChain("routed-track", sets...)
	t.addChain("routed-calls", byAddress.grantRules(t.kinds, sender, receiver, false, "pass")...)
	t.addListenerChain("routed-to-listener", receiver, sender, "routed-calls")
	t.addChain("routed-reply", append(reply, acceptIf(isToSocket()))...)
	t.addChain("routed-replies", byAddress.grantRules(t.kinds, receiver, sender, false, "routed-reply")...)
	t.addChain("routed-in", append(fragments, jumpTo("routed-track"), jumpTo("routed-calls"), jumpTo("routed-replies"), goTo("deny"))...)
	t.chains = append(t.chains, filterChain("routed-output", nftables.ChainHookOutput, beforeGuests, output...))
}

func (t *policyTable) routedListenerRule(f inetFamily) []expr.Any {
	return slices.Concat(t.isListener(f, receiver, sender), t.isMember(f, sender), jumpTo("routed-to-listener"))
}

// routedFlows returns the sets for one family's frames between a local member and a router. They
// identify the other member by its address.
func (t *policyTable) routedFlows(f inetFamily) flowSets {
	mac, port := nftables.TypeEtherAddr, nftables.TypeInetService
	return flowSets{
		suffix: "-routed" + f.suffix, match: t.isFamily(f),
		key: f.routedFlowKey, keyType: []nftables.SetDatatype{mac, port, port, f.addrType()},
		peerKey: f.routedPeerKey, peerKeyType: []nftables.SetDatatype{mac, port, f.addrType()},
	}
}

func (f inetFamily) routedFlowKey(local, remote end) []expr.Any {
	return append(socketKey(local), loadPort(remote, firstRegister+3), f.loadAddr(remote, firstRegister+4))
}

func (f inetFamily) routedPeerKey(local, remote end) []expr.Any {
	return append(socketKey(local), f.loadAddr(remote, firstRegister+3))
}
