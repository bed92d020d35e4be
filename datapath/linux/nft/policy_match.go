package nft

import (
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// The names of sets and counters that both tables of a policy have.
const (
	membersSet, localSet, routersSet = "members", "local", "routers"
	hostsSet, portsSet               = "hosts", "ports"

	policyDenied, policyAudited, policyOmitted = "denied", "audited", "omitted"
)

// policyTable builds one of the two tables of a policy.
type policyTable struct {
	*table
	*classes
	p     *datapath.Policy
	kinds []grantKind

	byAddress bool // its rules identify members by IP address instead of by MAC
}

func newPolicyTable(empty *table, p *datapath.Policy, c *classes) *policyTable {
	t := &policyTable{table: empty, classes: c, p: p, byAddress: !empty.isBridge()}
	t.commentText = countedComment
	t.kept.basis = p.RulesDigest()

	t.addCounters(policyDenied, policyAudited, policyOmitted)
	t.kinds = c.addGrants(t.table, p.Rules)

	for _, f := range families {
		set := c.prefixSet(f)
		if elements := c.intervals(set, f.is4()); len(elements) > 0 {
			t.named[set] = namedSet{key: f.addrType(), data: nftables.TypeMark, flags: unix.NFT_SET_INTERVAL}
			t.groups[set] = newGroup(elements...)
		}
	}

	t.named[routersSet] = namedSet{key: nftables.TypeEtherAddr}
	for _, mac := range p.Routers {
		t.put(routersSet, t.named[routersSet], mac[:], nil)
	}
	t.addMembers()
	t.keepUnknownMembers()
	return t
}

// dynamicSet declares a set that packets fill. Its size is a multiple of 65,536, because the kernel
// preallocates buckets for the low 16 bits of the size.
func (t *policyTable) dynamicSet(name string, timeout time.Duration, size uint32, fields ...nftables.SetDatatype) {
	t.named[name] = namedSet{
		key: nftables.MustConcatSetType(fields...), flags: dynamic,
		timeout: timeout, size: size,
	}
}

// isFamily matches the packets of one IP version.
func (t *policyTable) isFamily(f inetFamily) []expr.Any {
	switch {
	case !t.isBridge():
		return familyIs(f.proto)
	case f.is4():
		return isEtherType(typeIPv4)
	}
	return isEtherType(typeIPv6)
}

// grantRules returns the rules that go to a chain if a grant allows the caller to reach the callee.
// If related is set, they ignore protocols and ports.
func (t *policyTable) grantRules(kinds []grantKind, caller, callee end, related bool, next string) (rules [][]expr.Any) {
	for _, k := range kinds {
		if related != (k.scope == scopeRelated) {
			continue
		}

		isSameForBothFamilies := !t.byAddress && isMember(k.from) && isMember(k.to) && k.scope != scopePing
		if isSameForBothFamilies {
			rules = append(rules, append(t.matchGrant(k, inetFamily{}, caller, callee), goTo(next)...))
			continue
		}

		needsPrefixes := k.from.HasPrefix() || k.to.HasPrefix()
		for _, f := range families {
			if needsPrefixes && !t.hasSet(t.prefixSet(f)) {
				continue
			}
			rules = append(rules, slices.Concat(t.isFamily(f), t.matchGrant(k, f, caller, callee), goTo(next)))
		}
	}
	return rules
}

func (t *policyTable) matchGrant(k grantKind, f inetFamily, caller, callee end) []expr.Any {
	var match []expr.Any
	if k.scope == scopePing {
		match = f.isEcho(caller == sender)
	}
	match = slices.Concat(match, t.matchKind(k.from, f, caller), t.matchKind(k.to, f, callee))

	register := uint32(firstRegister)
	var mapped []uint32
	for i, kind := range []datapath.SelectorKind{k.from, k.to} {
		if hasClass(kind) {
			match = append(match, t.loadClass(kind, f, [...]end{caller, callee}[i], register)...)
			if !isName(kind) {
				mapped = append(mapped, register)
			}
			register++
		}
	}
	match = append(match, throughMark(mapped)...)

	if k.scope <= scopeProtocol {
		match = append(match, &expr.Meta{Key: expr.MetaKeyL4PROTO, Register: register})
	}
	if k.scope.hasPorts() {
		match = append(match, loadPort(callee, register+1))
		if k.scope > 0 {
			mask := mask16(k.scope.portMask())
			mask.SourceRegister, mask.DestRegister = register+1, register+1
			match = append(match, mask)
		}
	}

	if t.hasSet(k.set()) {
		match = append(match, inSet(k.set()))
	}
	return match
}

// throughMark copies each register to the packet's mark and back, and then restores the mark. That
// changes nothing, but nft aborts when it lists a key that contains the result of a map, and does not
// load one with a plain number in place of a mark.
func throughMark(registers []uint32) (all []expr.Any) {
	if len(registers) == 0 {
		return nil
	}
	get := func(r uint32) expr.Any { return &expr.Meta{Key: expr.MetaKeyMARK, Register: r} }
	set := func(r uint32) expr.Any { return &expr.Meta{Key: expr.MetaKeyMARK, Register: r, SourceRegister: true} }
	all = append(all, get(unix.NFT_REG32_15))
	for _, r := range registers {
		all = append(all, set(r), get(r))
	}
	return append(all, set(unix.NFT_REG32_15))
}

// matchKind matches if selectors of a kind can apply to one end of the packet.
func (t *policyTable) matchKind(kind datapath.SelectorKind, f inetFamily, e end) []expr.Any {
	switch {
	case kind == datapath.SelectMember && t.byAddress: // the bridge has already checked both MACs
		return t.isMember(f, e)
	case kind == datapath.SelectHost || kind == datapath.SelectHostPrefix:
		return []expr.Any{f.loadAddr(e, 1), inSet(hostsSet + f.suffix)}
	case kind == datapath.SelectOutside || kind == datapath.SelectOutsidePrefix || isName(kind):
		return append([]expr.Any{f.loadAddr(e, 1), notInSet(hostsSet + f.suffix)}, f.notIn(e, t.p.Inside)...)
	}
	return nil
}

func (t *policyTable) isMember(f inetFamily, e end) []expr.Any {
	return inMap(f.loadAddr(e, 1), membersSet+f.suffix)
}

// loadClass loads the class of one end of the packet. It may overwrite the next three registers.
func (t *policyTable) loadClass(kind datapath.SelectorKind, f inetFamily, e end, register uint32) []expr.Any {
	key, set := f.loadAddr(e, register), membersSet+f.suffix
	switch {
	case isName(kind):
		return []expr.Any{&expr.Ct{Key: expr.CtKeyMARK, Register: register}}
	case kind.HasPrefix():
		set = t.prefixSet(f)
	case e == outputPort:
		key, set = &expr.Meta{Key: expr.MetaKeyOIFNAME, Register: register}, portsSet
	case !t.byAddress:
		key, set = loadMAC(e, register), membersSet
	}
	return []expr.Any{key, &expr.Lookup{SourceRegister: register, DestRegister: register, IsDestRegSet: true, SetName: set}}
}

// replyRules returns the rules that go to a chain for packets that cannot open a connection. UDP has
// no such packets.
func (t *policyTable) replyRules(next []expr.Any) (rules [][]expr.Any) {
	const sctpChunkType, sctpInit = 12, 1
	notBareSYN := compareBits(atTransport, tcpFlagsOffset, flagSYN|flagACK, expr.CmpOpNeq, flagSYN)
	rules = [][]expr.Any{
		slices.Concat(protocolIs(unix.IPPROTO_TCP), notBareSYN, next),
		slices.Concat(protocolIs(unix.IPPROTO_SCTP), payloadIsNot(atTransport, sctpChunkType, []byte{sctpInit}), next),
	}
	for _, f := range families {
		rules = append(rules, slices.Concat(f.isEcho(false), next))
	}
	return rules
}

// addLogChains adds the chain "log-PREFIX", which logs a packet unless a similar one was logged in
// the last second.
func (t *policyTable) addLogChains(prefix string) {
	const keys = 1<<unix.NFTA_LOG_GROUP | 1<<unix.NFTA_LOG_PREFIX | 1<<unix.NFTA_LOG_SNAPLEN
	send := "send-" + prefix
	t.addChain(send, []expr.Any{
		&expr.Limit{Type: expr.LimitTypePkts, Rate: datapath.PolicyLogRate, Unit: expr.LimitTimeSecond, Burst: datapath.PolicyLogRate},
		&expr.Log{Key: keys, Group: datapath.PolicyLogGroup, Snaplen: datapath.PolicyLogBytes, Data: []byte(prefix)},
		&expr.Verdict{Kind: expr.VerdictReturn},
	}, countAs(policyOmitted))

	var rules [][]expr.Any
	for _, f := range families {
		set, receiverReg := "logged-"+prefix+f.suffix, f.nextReg
		protoReg := 2*receiverReg - firstRegister
		t.dynamicSet(set, time.Second, 1<<16, f.addrType(), f.addrType(), nftables.TypeInetProto, nftables.TypeInetService)

		key := append([]expr.Any{f.loadAddr(sender, 1), f.loadAddr(receiver, receiverReg)}, loadProtoPort(protoReg)...)
		withoutPort := append(slices.Clone(key), &expr.Bitwise{
			SourceRegister: protoReg + 1, DestRegister: protoReg + 1, Len: 2,
			Mask: make([]byte, 2), Xor: make([]byte, 2),
		})

		icmp := protocolNumberIs(f.icmp()) // has a checksum in place of a port
		for _, match := range [][2][]expr.Any{{icmp, withoutPort}, {protocolIsNot(f.icmp()), key}} {
			packet := slices.Concat(t.isFamily(f), match[0], match[1])
			rules = append(rules, slices.Concat(packet, []expr.Any{inSet(set)}, verdict(expr.VerdictReturn)),
				slices.Concat(packet, []expr.Any{updateSet(set)}, goTo(send)))
		}
	}
	t.addChain("log-"+prefix, append(rules, goTo(send))...)
}

// addDenyChain adds the chain for packets that no rule allows. In audit mode, first runs before a
// packet is counted.
func (t *policyTable) addDenyChain(first ...[]expr.Any) {
	prefix, counter := datapath.PolicyAudited, policyAudited
	if !t.p.Audit {
		prefix, counter, first = datapath.PolicyDenied, policyDenied, nil
	}

	t.addLogChains(prefix)
	first = slices.Insert(first, 0, t.skipLogOfProbes("denied-probes", t.refuse()))
	t.addChain("deny", append(first, countAs(counter), jumpTo("log-"+prefix), t.refuse())...)
}

// refuse drops a packet, except in audit mode.
func (t *policyTable) refuse() []expr.Any {
	if t.p.Audit {
		return verdict(expr.VerdictAccept)
	}
	return verdict(expr.VerdictDrop)
}

func macIn(e end, set string) []expr.Any { return []expr.Any{loadMAC(e, 1), inSet(set)} }

func hasMemberMAC(e end) []expr.Any { return inMap(loadMAC(e, 1), membersSet) }

// inMap matches if a map has the key that load puts in register 1. Before Linux 6.5, inSet and
// notInSet are invalid for maps. Without throughMark, nft would not list the lookup.
func inMap(load expr.Any, name string) []expr.Any {
	return append([]expr.Any{load, fromMap(name)}, throughMark([]uint32{firstRegister})...)
}
