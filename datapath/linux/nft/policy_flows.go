package nft

import (
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

const (
	// socketsSet holds the MAC and source port of the local callers whose flows do not fit in their
	// set. That bounds each member to 65,536 elements, so none can displace the flows of another.
	socketsSet           = "sockets"
	maxFlows, maxSockets = 1 << 17, 1 << 26
	flowTimeout          = 2 * time.Minute
)

// flowSets record which end has opened each UDP flow of a local member. A flow's rule may be replaced by
// one for the opposite direction. If a reply could then pass for a call, it would keep the flow open.
type flowSets struct {
	suffix string     // of the sets' names
	match  []expr.Any // the frames that the keys are valid for

	key     func(local, remote end) []expr.Any
	keyType []nftables.SetDatatype
	// peerKey is like key, but lacks the remote port.
	peerKey     func(local, remote end) []expr.Any
	peerKeyType []nftables.SetDatatype
}

// opened holds the flows in which the local member is the caller, and accepted those in which it is the
// callee. served holds the flows that do not fit in accepted, by their peerKey.
func (s flowSets) opened() string   { return "opened" + s.suffix }
func (s flowSets) accepted() string { return "accepted" + s.suffix }
func (s flowSets) served() string   { return "served" + s.suffix }

// isToCaller matches a datagram to a local member, in a flow that this member has opened.
func (s flowSets) isToCaller() []expr.Any {
	return slices.Concat(s.match, s.key(receiver, sender), []expr.Any{inSet(s.opened())})
}

// isToSocket matches a datagram to a port in socketsSet, and keeps that entry alive.
func isToSocket() []expr.Any {
	return append(socketKey(receiver), inSet(socketsSet), updateSet(socketsSet))
}

// bridgedFlows is for the frames that have the MACs of both members.
var bridgedFlows = flowSets{
	key: flowKey,
	keyType: []nftables.SetDatatype{
		nftables.TypeEtherAddr, nftables.TypeEtherAddr, nftables.TypeInetProto, nftables.TypeInetService, nftables.TypeInetService,
	},
	peerKey:     func(local, remote end) []expr.Any { return append(socketKey(local), loadMAC(remote, firstRegister+3)) },
	peerKeyType: []nftables.SetDatatype{nftables.TypeEtherAddr, nftables.TypeInetService, nftables.TypeEtherAddr},
}

// addTrackChain adds a chain that records the flow of a UDP datagram, and gives no verdict. The first
// allowed datagram decides which end is the caller. As nft would print it, abridged:
//
//	chain track { KNOWN_REPLY goto track-reply; CALL goto track-remember }
//	chain track-reply { CALL_WITH_ENDS_SWAPPED goto track-refresh }
//	chain track-remember { ether saddr @local jump track-caller; ether daddr @local jump track-callee }
//
// Only a flow that a rule allows is refreshed. Two minutes after its rule is removed, the callee can
// therefore use the same ports for a call of its own.
func (t *policyTable) addTrackChain(name string, all ...flowSets) {
	ret := verdict(expr.VerdictReturn)
	var known, refresh, caller, callee [][]expr.Any
	for _, s := range all {
		t.dynamicSet(s.opened(), flowTimeout, maxFlows, s.keyType...)
		t.dynamicSet(s.accepted(), flowTimeout, maxFlows, s.keyType...)
		t.dynamicSet(s.served(), flowTimeout, maxSockets, s.peerKeyType...)

		for _, reply := range []struct {
			key []expr.Any
			set string
		}{
			{s.key(receiver, sender), s.opened()},
			{s.key(sender, receiver), s.accepted()},
			{s.peerKey(sender, receiver), s.served()},
		} {
			isKnown := slices.Concat(s.match, reply.key, []expr.Any{inSet(reply.set)})
			known = append(known, slices.Concat(isKnown, goTo(name+"-reply")))
			refresh = append(refresh, slices.Concat(isKnown, []expr.Any{updateSet(reply.set)}))
		}

		// If a set is full, its update fails, and the next rule applies.
		caller = append(caller, slices.Concat(s.match, s.key(sender, receiver), []expr.Any{updateSet(s.opened())}, ret))
		callee = append(callee, slices.Concat(s.match, s.key(receiver, sender), []expr.Any{updateSet(s.accepted())}, ret),
			slices.Concat(s.match, s.peerKey(receiver, sender), []expr.Any{updateSet(s.served())}))
	}

	t.dynamicSet(socketsSet, flowTimeout, maxSockets, nftables.TypeEtherAddr, nftables.TypeInetService)
	t.addChain(name+"-caller", append(caller, append(socketKey(sender), updateSet(socketsSet)))...)
	t.addChain(name+"-callee", callee...)
	t.addChain(name+"-remember", append(macIn(sender, localSet), jumpTo(name+"-caller")...),
		append(macIn(receiver, localSet), jumpTo(name+"-callee")...))
	t.addChain(name+"-refresh", refresh...)

	replies := t.grantRules(t.kinds, receiver, sender, false, name+"-refresh")
	calls := t.grantRules(t.kinds, sender, receiver, false, name+"-remember")
	if t.p.Audit {
		// Flows also pass without a rule. But the first datagram of one that is older than the policy may be
		// a reply, and its flow must still work once the policy is enforced.
		replies = [][]expr.Any{goTo(name + "-refresh")}
		calls = append(calls, append(isEvidentRequest(), goTo(name+"-remember")...))
	}
	t.addChain(name+"-reply", replies...)
	t.addChain(name, append(known, calls...)...)
}

// isEvidentRequest matches a datagram from an ephemeral port to a lower one.
func isEvidentRequest() []expr.Any {
	first := bigEndian(uint16(firstEphemeralPort))
	return append(comparePayload(atTransport, 0, expr.CmpOpGte, first), comparePayload(atTransport, 2, expr.CmpOpLt, first)...)
}

func flowKey(first, second end) []expr.Any {
	return []expr.Any{
		loadMAC(first, firstRegister), loadMAC(second, firstRegister+2),
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: firstRegister + 4},
		loadPort(first, firstRegister+5), loadPort(second, firstRegister+6),
	}
}

func socketKey(e end) []expr.Any {
	return []expr.Any{loadMAC(e, firstRegister), loadPort(e, firstRegister+2)}
}
