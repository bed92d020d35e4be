package nft

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// routedPolicy fills in the table that filters what a network's namespace routes: egress, published
// ports, the virtual IPs of guests, and traffic that a member sends to another through the gateway.
// As nft would print it, abridged, for one family:
//
//	table inet heddle-policy-routed {
//		map members4 { type ipv4_addr : mark }
//		set resolved4 { type ether_addr . ipv4_addr . mark; flags timeout }
//		chain calls { … goto call }  # as in bridgedPolicy, but by address
//		chain replies { … goto pass }
//		chain names { ether saddr . ip daddr . NAME_ID @resolved4 ct mark set NAME_ID jump named-calls }
//		chain forward { type filter hook forward priority -5
//			ct state related accept
//			ct direction reply goto reply  # jump replies; between members, also jump calls
//			ether saddr @routers ip saddr TRANSIT accept  # the ingress node has filtered it
//			jump calls; jump names
//			BETWEEN_MEMBERS tcp flags & (syn | ack) != syn jump replies
//			goto deny
//		}
//	}
//
// The hook runs after DNAT and before SNAT in both directions, so the rules see the real ends.
// Connection tracking supplies only the direction. Every packet needs a grant, so removing a rule
// stops established connections without deleting their entries.
func routedPolicy(empty *table, p *datapath.Policy, c *classes) {
	t := newPolicyTable(empty, p, c)
	t.addHosts(p.Hosts)
	t.addChain("pass", acceptIf())
	t.addLogChains(datapath.PolicyAllowed)
	t.addChain("call", t.skipLogOfProbes("allowed-probes", acceptIf()), jumpTo("log-"+datapath.PolicyAllowed), acceptIf())
	t.addChain("calls", t.grantRules(t.kinds, sender, receiver, false, "call")...)
	t.addChain("replies", t.grantRules(t.kinds, receiver, sender, false, "pass")...)
	t.addNameChains()
	t.addDenyChain()
	t.addForwardChains()
}

// addForwardChains adds the base chain of the routed table, and the chains that it uses for replies.
func (t *policyTable) addForwardChains() {
	uplink, fromRouter := ExactName(t.p.Uplink), slices.Concat(fromEthernet(), macIn(sender, routersSet))
	forward := [][]expr.Any{
		acceptIf(ctBits(expr.CtKeySTATE, expr.CtStateBitRELATED, expr.CmpOpNeq)),
		append(directionIs(expr.CtDirReply), goTo("reply")...),
		acceptIf(linkIs(expr.MetaKeyOIFNAME, uplink), fromRouter), // egress for another node's member
	}

	var reply, reversed [][]expr.Any
	for _, transit := range t.p.Transit {
		forward = append(forward, acceptIf(sourceIn(transit), fromRouter))
		reply = append(reply, acceptIf(destinationIn(transit),
			compareLink(expr.MetaKeyOIFNAME, uplink, expr.CmpOpNeq)))
	}

	// The bridge also diverts the replies to a guest's direct connections. It diverts only frames that
	// bridgedPolicy has accepted for that guest.
	diverted := append(hasPacketMark(divertedMark), jumpTo("untracked")...)
	forward = append(forward, jumpTo("calls"), jumpTo("names"), diverted)
	for _, f := range families {
		toRemote := append(familyIs(f.proto), f.loadAddr(receiver, 1), notInSet(localSet+f.suffix))
		reply = append(reply, acceptIf(linkIs(expr.MetaKeyIIFNAME, uplink), toRemote))

		// Between members, connection tracking may have missed the start of a connection, and then
		// takes whichever end it sees first for the caller. Only a caller sends to a virtual IP.
		betweenMembers := slices.Concat(familyIs(f.proto), t.isMember(f, sender), t.isMember(f, receiver))
		reversed = append(reversed, slices.Concat(betweenMembers, jumpTo("calls")))
		forward = append(forward, slices.Concat(betweenMembers, isNotDNAT, jumpTo("evident-replies")))
		if t.p.Asymmetric {
			toRemoteMember := slices.Concat(toRemote, t.isMember(f, sender), t.isMember(f, receiver))
			forward = append(forward, slices.Concat(toRemoteMember, jumpTo("untracked")))
		}
	}
	t.addChain("evident-replies", t.replyRules(goTo("replies"))...)

	// This chain is for replies whose request this node has not routed. It passes any UDP
	// datagram that could be one, and bridgedPolicy on the caller's node checks that it is.
	anyUDP := slices.Concat(protocolIs(unix.IPPROTO_UDP), goTo("replies"))
	t.addChain("untracked", append(t.replyRules(goTo("replies")), anyUDP)...)
	t.addChain("reply", slices.Concat(reply, [][]expr.Any{jumpTo("replies")}, reversed, [][]expr.Any{t.refuse()})...)
	t.chains = append(t.chains,
		filterChain("forward", nftables.ChainHookForward, forwardPriority+5, append(forward, goTo("deny"))...))
}

func (t *table) addHosts(hosts []netip.Addr) {
	for _, f := range families {
		t.named[hostsSet+f.suffix] = namedSet{key: f.addrType()}
	}
	for _, a := range hosts {
		set := hostsSet + familyOf(a).suffix
		t.put(set, t.named[set], a.AsSlice(), nil)
	}
}

// addNameChains adds the chains that try each DNS name pattern for a packet that no other rule
// allows. The connection keeps the pattern as its mark, and so outlives the resolved address.
func (t *policyTable) addNameChains() {
	var rules [][]expr.Any
	for i, f := range families {
		set := [...]string{datapath.PolicyResolved4, datapath.PolicyResolved6}[i]
		t.named[set] = namedSet{
			key:   nftables.MustConcatSetType(nftables.TypeEtherAddr, f.addrType(), nftables.TypeMark),
			flags: unix.NFT_SET_TIMEOUT, size: datapath.PolicyResolvedMax,
		}

		last := f.nextReg + 2
		for _, id := range t.names {
			rules = append(rules, slices.Concat(fromEthernet(), familyIs(f.proto), []expr.Any{
				loadMAC(sender, firstRegister), f.loadAddr(receiver, firstRegister+2),
				// A constant, in a form that nft can list in a concatenation.
				&expr.Ct{Key: expr.CtKeyMARK, Register: last},
				&expr.Bitwise{SourceRegister: last, DestRegister: last, Len: 4, Mask: make([]byte, 4), Xor: nativeEndian(id)},
				inSet(set),
				&expr.Immediate{Register: 1, Data: nativeEndian(id)},
				&expr.Ct{Key: expr.CtKeyMARK, SourceRegister: true, Register: 1},
			}, jumpTo("named-calls")))
		}
	}

	named := slices.DeleteFunc(slices.Clone(t.kinds), func(k grantKind) bool { return !isName(k.to) })
	t.addChain("named-calls", t.grantRules(named, sender, receiver, false, "call")...)
	t.addChain("names", rules...)
}
