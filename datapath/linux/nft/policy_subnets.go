package nft

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// routedFlowsSet holds the UDP flows that local members have started through the gateway.
const routedFlowsSet = "routed-flows"

// crossSubnetRules returns the bridge's rules for UDP between members that use their gateways.
//
// Each node then routes only one direction, so the callee's node cannot tell a reply from a new
// datagram and passes both. The caller's node can: it remembers its members' calls, and checks what
// other nodes have routed to them. As nft would print it, abridged, for one family:
//
//	ether daddr GATEWAY udp ip daddr @members4 jump routed-out  # a call is added to @routed-flows4
//	ether saddr @routers ether daddr @local udp ip saddr SUBNET goto routed-in
//	chain routed-in { KNOWN_UDP_FLOW accept; CALL accept; goto deny }
func (t *policyTable) crossSubnetRules() (rules [][]expr.Any) {
	if !t.p.Asymmetric {
		return nil
	}
	t.addRoutedFlowChains()

	udp := protocolIs(unix.IPPROTO_UDP)
	toGateway := payloadIs(atLink, 0, t.p.Gateway[:])
	for _, f := range families {
		rules = append(rules, slices.Concat(toGateway, udp, t.isFamily(f), t.isMember(f, receiver), jumpTo("routed-out")))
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
	var remember, incoming [][]expr.Any
	for _, match := range laterFragments() { // useless without the first fragment
		incoming = append(incoming, acceptIf(match))
	}

	mac, port := nftables.TypeEtherAddr, nftables.TypeInetService
	for _, f := range families {
		set := routedFlowsSet + f.suffix
		t.dynamicSet(set, flowTimeout, maxFlows, mac, port, port, f.addrType())
		remember = append(remember,
			slices.Concat(t.isFamily(f), f.routedFlowKey(sender, receiver), []expr.Any{updateSet(set)}, verdict(expr.VerdictReturn)))
		incoming = append(incoming,
			acceptIf(t.isFamily(f), f.routedFlowKey(receiver, sender), []expr.Any{inSet(set), updateSet(set)}),
			acceptIf(t.isToGuestPort(f)))
	}
	remember = append(remember, append(socketKey(sender), updateSet(socketsSet)))
	incoming = append(incoming, acceptIf(socketKey(receiver), []expr.Any{inSet(socketsSet), updateSet(socketsSet)}))

	// One of the MACs in these frames is a router's.
	byAddress := *t
	byAddress.byAddress = true
	t.addChain("remember-routed", remember...)
	t.addChain("routed-out", byAddress.grantRules(t.kinds, sender, receiver, false, "remember-routed")...)
	t.addChain("routed-in", slices.Concat(incoming,
		byAddress.grantRules(t.kinds, sender, receiver, false, "pass"), [][]expr.Any{goTo("deny")})...)
}

func (f inetFamily) routedFlowKey(caller, callee end) []expr.Any {
	return append(socketKey(caller), loadPort(callee, firstRegister+3), f.loadAddr(callee, firstRegister+4))
}
