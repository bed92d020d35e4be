package nft

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// addSenderChain adds the chain "sender", which drops a frame from a local port unless its MAC and
// source address are the member's own. The source guard checks that too, but a workload with
// CAP_NET_ADMIN can make its frames skip netdev chains (see shapedPortRules), and would then have the
// tags of any member.
func (t *policyTable) addSenderChain() {
	const portMACs, sources, forwarders, arpSender = "port-macs", "sources", "forwarders", 14
	mac := nftables.TypeEtherAddr
	t.named[portMACs] = namedSet{key: nftables.MustConcatSetType(nftables.TypeIFName, mac)}
	t.named[forwarders] = namedSet{key: mac}
	for _, f := range families {
		t.named[sources+f.suffix] = namedSet{key: nftables.MustConcatSetType(mac, f.addrType())}
	}
	put := func(set string, key ...[]byte) { t.put(set, t.named[set], slices.Concat(key...), nil) }
	padding := make([]byte, 2)
	for i := range t.p.Members {
		m := &t.p.Members[i]
		if m.Port == "" {
			continue
		}
		put(portMACs, []byte(ExactName(m.Port)), m.MAC[:], padding)
		for _, a := range m.Sources {
			put(sources+familyOf(a).suffix, m.MAC[:], padding, a.AsSlice())
		}
		if m.Forwards {
			put(forwarders, m.MAC[:])
		}
	}

	rules := [][]expr.Any{{
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: firstRegister}, loadMAC(sender, firstRegister+4),
		notInSet(portMACs), &expr.Verdict{Kind: expr.VerdictDrop},
	}}
	pass := func(match ...[]expr.Any) {
		rules = append(rules, append(slices.Concat(match...), verdict(expr.VerdictReturn)...))
	}
	arp := families[0]
	arp.dstOffset = arpSender + arp.addrLen
	for _, c := range []struct {
		etherType uint16
		inetFamily
	}{{typeIPv4, families[0]}, {typeIPv6, families[1]}, {typeARP, arp}} {
		frame := isEtherType(c.etherType)
		pass(frame, []expr.Any{loadMAC(sender, firstRegister), c.loadAddr(sender, firstRegister+2), inSet(sources + c.suffix)})
		pass(frame, payloadIs(atNetwork, c.dstOffset-c.addrLen, make([]byte, c.addrLen))) // it has no address yet
		pass(frame, macIn(sender, forwarders), c.notIn(sender, t.p.Inside))
	}
	pass(isEtherType(typeIPv6), matchPrefix(expr.CmpOpEq, 8, netip.MustParsePrefix("fe80::/10")))
	t.addChain("sender", append(rules, verdict(expr.VerdictDrop))...)
}
