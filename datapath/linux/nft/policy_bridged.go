package nft

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

const (
	auditedSet = "audited-flows"

	firstEphemeralPort = 32768
)

// bridgedPolicy fills in the table that filters frames between members, without connection tracking.
// In nft's syntax, abridged, for rules between tags (nft lists the keys differently; see throughMark):
//
//	table bridge heddle-policy {
//		map members { type ether_addr : mark }  # the class of each member
//		set tag-tag-port { type mark . mark . inet_proto . inet_service }
//		chain calls {
//			ether saddr map @members . ether daddr map @members . meta l4proto . th dport @tag-tag-port goto call
//		}
//		chain replies { … }  # the same with both ends swapped; goto reply
//		chain call { jump log-allow; accept }
//		chain reply { tcp flags & (syn | ack) != syn accept; KNOWN_UDP_FLOW accept }
//		chain unicast { udp jump track; LISTENER jump …; jump calls; jump replies; ICMP_ERROR goto related; goto deny }
//		chain prerouting { type filter hook prerouting priority -300
//			LOCAL_TCP jump listen       # see listenerRules
//			BETWEEN_SUBNETS             # see crossSubnetRules
//			ether daddr GATEWAY accept  # see routedPolicy
//			GROUP accept                # see chain forward
//			ether saddr @routers accept
//			ether type arp accept
//			SPLIT_HEADER drop
//			LATER_FRAGMENT goto related
//			ether saddr @members ether daddr @members goto unicast
//			goto deny
//		}
//		chain forward { type filter hook forward priority filter; GROUP oifname @ports goto group }
//	}
//
// Unicast is filtered in prerouting, before guestReplyRules diverts it.
func bridgedPolicy(empty *table, p *datapath.Policy, c *classes) {
	t := newPolicyTable(empty, p, c)
	t.addTrackChain("track", bridgedFlows)
	t.addCallChains()
	t.addGuestPorts()
	t.addReplyChains()
	t.addGroupChains()
	t.addFragmentChain()
	t.addChain("related", slices.Concat(t.grantRules(t.kinds, sender, receiver, true, "pass"),
		t.grantRules(t.kinds, receiver, sender, true, "pass"), [][]expr.Any{t.refuse()})...)
	t.addChain("pass", acceptIf())
	t.addDenyChain(t.auditRules()...)
	prerouting := t.preroutingRules()
	t.addUnicastChain()

	toLocalPort := inMap(&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1}, portsSet)
	t.chains = append(t.chains,
		filterChain("prerouting", nftables.ChainHookPrerouting, beforeGuests, prerouting...),
		filterChain("forward", nftables.ChainHookForward, bridgePriority,
			slices.Concat(isGroup(), toLocalPort, goTo("group"))))
}

// preroutingRules returns the rules that every frame passes first. It adds the chains that they need
// for traffic between subnets.
func (t *policyTable) preroutingRules() [][]expr.Any {
	udp := protocolIs(unix.IPPROTO_UDP)
	toGateway := payloadIs(atLink, 0, t.p.Gateway[:])
	rules := [][]expr.Any{
		acceptIf(toGateway),
		// The replies to a multicast request come from MACs that are not known yet.
		slices.Concat(isGroup(), udp, macIn(sender, localSet), socketKey(sender), []expr.Any{updateSet(socketsSet)}),
		acceptIf(isGroup()),
		acceptIf(macIn(sender, routersSet)),
		acceptIf(isEtherType(typeARP)),
	}
	rules = slices.Concat(t.listenerRules(), t.crossSubnetRules(), rules, t.splitHeaderRules())

	for _, match := range laterFragments() {
		rules = append(rules, slices.Concat(match, hasMemberMAC(sender), hasMemberMAC(receiver), goTo("related")),
			append(match, t.refuse()...))
	}
	return append(rules,
		acceptIf(protocolIs(unix.IPPROTO_ICMPV6), icmpTypes(neighborSolicit, neighborAdvert)),
		slices.Concat(hasMemberMAC(sender), hasMemberMAC(receiver), goTo("unicast")),
		goTo("deny"))
}

// addUnicastChain adds the chain for frames from one member to another.
func (t *policyTable) addUnicastChain() {
	unicast := [][]expr.Any{append(protocolIs(unix.IPPROTO_UDP), jumpTo("track")...)}
	for _, f := range families {
		unicast = append(unicast, append(t.isListener(f, receiver, sender), jumpTo("to-listener")...),
			append(t.isListener(f, sender, receiver), jumpTo("from-listener")...))
	}

	// If both directions are allowed, this keeps most replies from being logged and cached as calls.
	toEphemeralPort := comparePayload(atTransport, 2, expr.CmpOpGte, bigEndian(uint16(firstEphemeralPort)))
	unicast = append(unicast, slices.Concat(toEphemeralPort, jumpTo("replies")))
	for _, f := range families {
		unicast = append(unicast, append(f.isEcho(false), jumpTo("replies")...))
	}

	unicast = append(unicast, jumpTo("calls"), jumpTo("replies"))
	for _, match := range [][]expr.Any{
		append(protocolIs(unix.IPPROTO_ICMP), icmpTypes(3, 3)...),   // destination unreachable
		append(protocolIs(unix.IPPROTO_ICMP), icmpTypes(11, 12)...), // time exceeded, parameter problem
		append(protocolIs(unix.IPPROTO_ICMPV6), icmpTypes(1, 4)...), // the same, and packet too big
	} {
		unicast = append(unicast, append(match, goTo("related")...))
	}
	t.addChain("unicast", append(unicast, goTo("deny"))...)
}

func (t *policyTable) addCallChains() {
	t.addLogChains(datapath.PolicyAllowed)
	t.addChain("call", t.skipLogOfProbes("allowed-probes", acceptIf()),
		jumpTo("log-"+datapath.PolicyAllowed), cacheAs(datapath.VerdictCall), acceptIf())
	t.addChain("calls", t.grantRules(t.kinds, sender, receiver, false, "call")...)
}

func (t *policyTable) addReplyChains() {
	udp, accept := protocolIs(unix.IPPROTO_UDP), goTo("accept-reply")
	t.addChain("accept-reply", cacheAs(datapath.VerdictReply), acceptIf())
	rules := append(t.replyRules(accept),
		// The caller's node decides, because only it knows all of the caller's flows.
		slices.Concat(udp, []expr.Any{loadMAC(receiver, 1), notInSet(localSet)}, accept),
		slices.Concat(udp, bridgedFlows.isToCaller(), accept),
		slices.Concat(udp, isToSocket(), accept))
	for _, f := range families {
		rules = append(rules, slices.Concat(udp, t.isToGuestPort(f), accept))
	}
	t.addChain("reply", rules...)
	t.addChain("replies", t.grantRules(t.kinds, receiver, sender, false, "reply")...)
}

// addGroupChains adds the chains that filter each copy of a multicast or broadcast frame by the
// local port that it leaves through.
func (t *policyTable) addGroupChains() {
	t.addChain("group-call", jumpTo("log-"+datapath.PolicyAllowed), acceptIf())
	t.addChain("group-related", append(t.grantRules(t.kinds, sender, outputPort, true, "pass"), t.refuse())...)

	rules := append(t.splitHeaderRules(), acceptIf(isEtherType(typeARP)))
	for _, match := range laterFragments() {
		rules = append(rules, slices.Concat(match, hasMemberMAC(sender), goTo("group-related")), append(match, t.refuse()...))
	}

	icmp6 := protocolIs(unix.IPPROTO_ICMPV6)
	rules = append(rules, acceptIf(icmp6, icmpTypes(listenerQuery, neighborAdvert)),
		acceptIf(icmp6, icmpTypes(listenerReport, listenerReport)), acceptIf(protocolNumberIs(unix.IPPROTO_IGMP)),
		append(hasMemberMAC(sender), jumpTo("group-calls")...), goTo("deny"))
	t.addChain("group-calls", t.grantRules(t.kinds, sender, outputPort, false, "group-call")...)
	t.addChain("group", rules...)
}

// auditRules returns the rules that keep the replies to an audited call out of the log.
func (t *policyTable) auditRules() (rules [][]expr.Any) {
	if !t.p.Audit {
		return nil
	}
	t.named[auditedSet] = t.named[bridgedFlows.opened()]
	for _, f := range families {
		rules = append(rules, acceptIf(f.isEcho(false)))
	}
	return append(rules, acceptIf(flowKey(receiver, sender), []expr.Any{inSet(auditedSet), updateSet(auditedSet)}),
		append(flowKey(sender, receiver), updateSet(auditedSet)))
}

// cacheAs lets the fast path cache the verdict for a frame, if it has asked for one.
func cacheAs(mark uint32) []expr.Any {
	return append(hasPacketMark(datapath.VerdictWanted), setPacketMark(mark)...)
}

// laterFragments returns a match for each IP version's fragments that have no transport header.
func laterFragments() [][]expr.Any {
	nonzero := &expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 2)}
	return [][]expr.Any{
		slices.Concat(isEtherType(typeIPv4), firstFragment4()[:2], []expr.Any{nonzero}),
		slices.Concat(isEtherType(typeIPv6), firstFragment6()[:2], []expr.Any{nonzero}),
	}
}

// splitHeaderRules returns the rules that refuse a packet whose first fragment may lack the ports, the
// TCP flags or the SCTP chunk type (RFC 1858, RFC 7112). The other rules would read the frame's
// padding in their place, which the receiver discards.
func (t *policyTable) splitHeaderRules() [][]expr.Any {
	return [][]expr.Any{
		slices.Concat(isEtherType(typeIPv4), firstFragment4()[:2], equals16(1), t.refuse()), // at byte 8
		slices.Concat(isEtherType(typeIPv6), unfragmented6()[:1],
			[]expr.Any{&expr.Cmp{Register: 1, Data: []byte{1}}}, jumpTo("fragment6")),
	}
}

// addFragmentChain adds the IPv6 part of splitHeaderRules. An extension header after the fragment
// header could move the transport header into any fragment.
func (t *policyTable) addFragmentChain() {
	rules := [][]expr.Any{slices.Concat(firstFragment6()[:2], equals16(8), t.refuse())}
	for _, next := range []byte{unix.IPPROTO_HOPOPTS, unix.IPPROTO_ROUTING, unix.IPPROTO_FRAGMENT, unix.IPPROTO_DSTOPTS} {
		rules = append(rules, append([]expr.Any{
			&expr.Exthdr{DestRegister: 1, Type: unix.IPPROTO_FRAGMENT, Len: 1}, &expr.Cmp{Register: 1, Data: []byte{next}},
		}, t.refuse()...))
	}
	t.addChain("fragment6", rules...)
}

func equals16(n uint16) []expr.Any { return []expr.Any{&expr.Cmp{Register: 1, Data: bigEndian(n)}} }
