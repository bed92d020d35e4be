package nft

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// After its handshake, nothing in a TCP connection's segments shows which end has opened it. Without these
// sets, they would pass as a connection in the opposite direction, if a rule allowed that.
const (
	// listenersSet holds the ports on which local members have accepted connections, each with the caller.
	listenersSet = "listeners"
	// dialedSet holds the addresses and ports to which local members have connected. A port in listenersSet may
	// be the source of such a connection, as after its listener has closed.
	dialedSet = "dialed"
)

// listenerRules adds the chains that fill and use both sets, and returns the rules of prerouting that
// lead to them. As nft would print them, abridged, for one family:
//
//	tcp ether saddr @local ip daddr SUBNET jump listen
//	chain listen {
//		tcp flags syn,ack update @listeners4 { ether saddr . tcp sport . ip daddr }
//		… @listeners4 update @listeners4 { … }
//		goto dial
//	}
//	chain to-listener { DIALED return; jump calls; goto deny }
//	chain from-listener { DIALED return; jump replies; goto deny }
func (t *policyTable) listenerRules() (rules [][]expr.Any) {
	var listen [][]expr.Any
	for _, f := range families {
		listeners := listenersSet + f.suffix
		t.dynamicSet(listeners, pairTimeout, maxPairs, nftables.TypeEtherAddr, nftables.TypeInetService, f.addrType())

		listener := slices.Concat(t.isFamily(f), f.routedPeerKey(sender, receiver))
		listen = append(listen,
			slices.Concat(hasTCPFlags(flagSYN|flagACK), listener, []expr.Any{updateSet(listeners)}),
			slices.Concat(listener, []expr.Any{inSet(listeners), updateSet(listeners)}))
	}
	t.addDialChain()
	t.addChain("listen", append(listen, goTo("dial"))...)
	t.addListenerChain("to-listener", receiver, sender, "calls")
	t.addListenerChain("from-listener", sender, receiver, "replies")

	for _, subnet := range t.p.Subnets { // outside clients would fill the sets
		f := familyOf(subnet.Addr())
		toSubnet := append([]expr.Any{f.loadAddr(receiver, 1)}, inPrefix(subnet, expr.CmpOpEq)...)
		rules = append(rules, slices.Concat(protocolIs(unix.IPPROTO_TCP), macIn(sender, localSet), t.isFamily(f), toSubnet, jumpTo("listen")))
	}
	return rules
}

// addDialChain adds the chain that fills dialedSet from a local member's segments. For one family:
//
//	chain dial {
//		tcp flags syn update @dialed4 { ip saddr . tcp dport . ip daddr } return
//		tcp flags syn delete @listeners4 { … }  # the set is full, which must not deny the connection
//		… @dialed4 update @dialed4 { … }
//	}
func (t *policyTable) addDialChain() {
	var rules [][]expr.Any
	for _, f := range families {
		dialed, key := dialedSet+f.suffix, f.dialedKey(sender, receiver)
		t.dynamicSet(dialed, pairTimeout, maxPairs, f.addrType(), nftables.TypeInetService, f.addrType())

		bareSYN := slices.Concat(t.isFamily(f), protocolIs(unix.IPPROTO_TCP),
			compareBits(atTransport, tcpFlagsOffset, flagSYN|flagACK, expr.CmpOpEq, flagSYN))
		rules = append(rules,
			slices.Concat(bareSYN, key, []expr.Any{updateSet(dialed)}, verdict(expr.VerdictReturn)),
			slices.Concat(bareSYN, f.routedPeerKey(sender, receiver), []expr.Any{deleteFromSet(listenersSet + f.suffix)}),
			slices.Concat(t.isFamily(f), key, []expr.Any{inSet(dialed), updateSet(dialed)}))
	}
	t.addChain("dial", rules...)
}

// addListenerChain adds a chain that denies a segment unless the chain grants accepts it. It returns
// instead if the local end may have opened the connection.
func (t *policyTable) addListenerChain(name string, local, remote end, grants string) {
	var rules [][]expr.Any
	for _, f := range families {
		set := dialedSet + f.suffix
		rules = append(rules, slices.Concat(t.isFamily(f), f.dialedKey(local, remote),
			[]expr.Any{inSet(set), updateSet(set)}, verdict(expr.VerdictReturn)))
	}
	t.addChain(name, append(rules, jumpTo(grants), goTo("deny"))...)
}

// isListener matches a TCP segment if one end is a port on which a local member has accepted the other end.
// An entry outlasts its member's move to another node.
func (t *policyTable) isListener(f inetFamily, local, remote end) []expr.Any {
	return slices.Concat(protocolIs(unix.IPPROTO_TCP), t.isFamily(f), macIn(local, localSet),
		f.routedPeerKey(local, remote), []expr.Any{inSet(listenersSet + f.suffix)})
}

// dialedKey has no MAC, because a guest's segments to a virtual IP have the gateway's once they are translated.
func (f inetFamily) dialedKey(local, remote end) []expr.Any {
	return []expr.Any{f.loadAddr(local, 1), loadPort(remote, f.nextReg), f.loadAddr(remote, f.nextReg+1)}
}
