package nft

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// listenersSet holds the TCP ports on which local members have accepted connections, each with the
// caller's address. After its handshake, nothing in a connection's packets shows which end has opened it.
// Without this set, they would pass as a connection in the opposite direction, if a rule allowed that.
const listenersSet = "listeners"

// listenerRules adds the chains that fill and use listenersSet, and returns the rules of prerouting that
// lead to them. As nft would print them, abridged, for one family:
//
//	tcp ether saddr @local ip daddr SUBNET jump listen
//	chain listen {
//		tcp flags syn,ack update @listeners4 { ether saddr . tcp sport . ip daddr }
//		tcp flags syn delete @listeners4 { … }  # the port now opens a connection itself
//		… @listeners4 update @listeners4 { … }
//	}
//	chain to-listener { jump calls; goto deny }
//	chain from-listener { jump replies; goto deny }
func (t *policyTable) listenerRules() (rules [][]expr.Any) {
	var listen [][]expr.Any
	for _, f := range families {
		set := listenersSet + f.suffix
		t.dynamicSet(set, pairTimeout, maxPairs, nftables.TypeEtherAddr, nftables.TypeInetService, f.addrType())

		key := slices.Concat(t.isFamily(f), f.routedPeerKey(sender, receiver))
		bareSYN := compareBits(atTransport, tcpFlagsOffset, flagSYN|flagACK, expr.CmpOpEq, flagSYN)
		listen = append(listen,
			slices.Concat(hasTCPFlags(flagSYN|flagACK), key, []expr.Any{updateSet(set)}),
			slices.Concat(protocolIs(unix.IPPROTO_TCP), bareSYN, key, []expr.Any{deleteFromSet(set)}),
			slices.Concat(t.isFromListener(f), []expr.Any{updateSet(set)}))
	}
	t.addChain("listen", listen...)
	t.addChain("to-listener", jumpTo("calls"), goTo("deny"))
	t.addChain("from-listener", jumpTo("replies"), goTo("deny"))

	for _, subnet := range t.p.Subnets { // outside clients would fill the set
		f := familyOf(subnet.Addr())
		toSubnet := append([]expr.Any{f.loadAddr(receiver, 1)}, inPrefix(subnet, expr.CmpOpEq)...)
		rules = append(rules, slices.Concat(protocolIs(unix.IPPROTO_TCP), macIn(sender, localSet), t.isFamily(f), toSubnet, jumpTo("listen")))
	}
	return rules
}

// isToListener matches a TCP segment from a caller to the port on which it has reached a local member.
func (t *policyTable) isToListener(f inetFamily) []expr.Any {
	return t.inListeners(f, receiver, sender)
}

// isFromListener matches the segments in the other direction.
func (t *policyTable) isFromListener(f inetFamily) []expr.Any {
	return t.inListeners(f, sender, receiver)
}

func (t *policyTable) inListeners(f inetFamily, local, remote end) []expr.Any {
	return slices.Concat(protocolIs(unix.IPPROTO_TCP), t.isFamily(f), f.routedPeerKey(local, remote), []expr.Any{inSet(listenersSet + f.suffix)})
}
