package nft

import (
	"crypto/sha256"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Each source guard is a separate table, so that adding one takes constant time: nftables validates
// all chains of a table on every change. As nft would print it, for one address of each family:
//
//	table netdev heddle-PORT {
//		chain ingress { type filter hook ingress device PORT priority filter
//			udp dport 68                                            counter drop  dhcp
//			IPv4 from MAC, ip saddr IP4                             accept
//			udp dport 546                                           counter drop  dhcp
//			IPv6 from MAC, meta l4proto != icmpv6, ip6 saddr IP6    accept
//			…
//		}
//		set strangers4 { type ipv4_addr; size 16; flags dynamic; }  # and strangers6
//	}
//
// The rules for common frames come first and are short. The source MAC and the EtherType are
// compared as eight adjacent bytes, which also rejects VLAN-tagged frames. A frame that no rule
// accepts reaches a rule that counts the reason for the drop.
const (
	guardPrefix    = tableName + "-"
	guardChain     = "ingress"
	spoofedSet     = "strangers"
	spoofedSetSize = 16
)

// guardRule accepts the frames that it matches or, if it has a kind, counts and drops them.
type guardRule struct {
	kind      datapath.SpoofKind
	match     []expr.Any
	continues bool // no verdict is added
}

// hostPriority distinguishes the traffic of a host that is attached as a workload from VXLAN
// packets that its processes spoof. The encapsulated packet keeps the sender's socket and priority.
// Setting a priority above 6 requires CAP_NET_ADMIN (socket(7)), and qdiscs treat this value like
// 0.
const hostPriority = 8

func guardRules(g datapath.SourceGuard) (rules []guardRule) {
	add := func(kind datapath.SpoofKind, match ...[]expr.Any) {
		rules = append(rules, guardRule{kind: kind, match: slices.Concat(match...)})
	}
	const accept datapath.SpoofKind = ""
	frame := func(etherType uint16) []expr.Any { return payloadIs(atLink, 6, bigEndian(g.MAC[:], etherType)) }

	var ip4, ip6 []netip.Addr
	for _, ip := range g.IPs {
		if ip.Is4() {
			ip4 = append(ip4, ip)
		} else {
			ip6 = append(ip6, ip)
		}
	}

	if g.VM {
		rules = vmRules(g.MAC)
	}
	if g.Host {
		rules = append(rules, guardRule{continues: true, match: []expr.Any{
			&expr.Immediate{Register: 1, Data: nativeEndian(hostPriority)},
			&expr.Meta{Key: expr.MetaKeyPRIORITY, SourceRegister: true, Register: 1},
		}})
	}

	add(datapath.SpoofedDHCP, udpPortIs(dhcpClientPort), isEtherType(typeIPv4), firstFragment4())
	for _, ip := range ip4 {
		add(accept, frame(typeIPv4), payloadIs(atNetwork, 12, ip.AsSlice()))
	}
	add(datapath.SpoofedDHCP, udpPortIs(dhcp6ClientPort), unfragmented6())
	add(datapath.SpoofedDHCP, udpPortIs(dhcp6ClientPort), firstFragment6())
	for _, ip := range ip6 {
		add(accept, frame(typeIPv6), protocolIsNot(unix.IPPROTO_ICMPV6), source6Is(ip))
	}

	for _, ip := range ip4 {
		add(accept, frame(typeARP), payloadIs(atNetwork, 8, bigEndian(g.MAC[:], ip.AsSlice())))
		// An ARP probe for an address that is not in use yet (RFC 5227).
		add(accept, frame(typeARP), payloadIs(atNetwork, 6, bigEndian(uint16(1), g.MAC[:], make([]byte, 4))))
	}

	for _, s := range routedSources(g, 4, 12) {
		add(accept, frame(typeIPv4), s)
	}
	// A router may also send ARP requests from an address on its other side.
	for _, s := range routedSources(g, 4, 14) {
		add(accept, frame(typeARP), payloadIs(atNetwork, 6, bigEndian(uint16(1), g.MAC[:])), s)
	}

	// Of the remaining frames, only IPv6 from the correct MAC can still be accepted.
	add(datapath.SpoofedVLAN, isEtherType(typeVLAN))
	add(datapath.SpoofedVLAN, isEtherType(typeOuterVLAN))
	add(datapath.SpoofedMAC, payloadIsNot(atLink, 6, g.MAC[:]))
	rules = append(rules, families[0].recordSpoofed(carries(typeARP), atNetwork, 14))
	add(datapath.SpoofedARP, isEtherType(typeARP))
	rules = append(rules, families[0].recordSpoofed(carries(typeIPv4), atNetwork, 12))
	add(datapath.SpoofedIP, isEtherType(typeIPv4))
	add(datapath.SpoofedOther, payloadIsNot(atLink, 12, bigEndian(uint16(typeIPv6))))
	return append(rules, guardRules6(g.MAC, append(ip6, g.MAC.LinkLocal()), routedSources(g, 6, 8))...)
}

// The rate limit for a virtual machine's ARP frames, and separately for its neighbor discovery.
const resolveRate, resolveBurst = 200, 1000 // frames per second, and burst size

// vmRules returns the rules that come first for a virtual machine.
func vmRules(mac datapath.MAC) []guardRule {
	// heddle answers these frames, so the drop is not counted.
	dropSilently := func(etherType uint16, match ...[]expr.Any) guardRule {
		return guardRule{continues: true, match: slices.Concat(slices.Concat(match...),
			payloadIs(atLink, 6, bigEndian(mac[:], etherType)), verdict(expr.VerdictDrop))}
	}
	rateLimited := func(match ...[]expr.Any) guardRule {
		return guardRule{kind: datapath.Flooded, match: append(slices.Concat(match...), &expr.Limit{
			Type: expr.LimitTypePkts, Rate: resolveRate, Unit: expr.LimitTimeSecond, Over: true,
			Burst: resolveBurst,
		})}
	}

	icmp := protocolIs(unix.IPPROTO_ICMPV6)
	return []guardRule{
		dropSilently(typeIPv4, udpPortIs(dhcpServerPort), firstFragment4()),
		dropSilently(typeIPv6, udpPortIs(dhcp6ServerPort), unfragmented6()),
		dropSilently(typeIPv6, icmp, icmpTypes(routerSolicit, routerSolicit), unfragmented6()),
		rateLimited(isEtherType(typeARP)),
		rateLimited(icmp, icmpTypes(neighborSolicit, neighborAdvert)),
	}
}

// routedSources returns one match for each prefix of an IP version that a workload may route for. offset
// locates the address in the network header.
func routedSources(g datapath.SourceGuard, version int, offset uint32) (out [][]expr.Any) {
	inFamily := func(p netip.Prefix) bool { return p.Addr().Is4() == (version == 4) }
	var exceptions []expr.Any
	for _, p := range g.Except {
		if inFamily(p) {
			exceptions = append(exceptions, matchPrefix(expr.CmpOpNeq, offset, p)...)
		}
	}
	for _, p := range g.Sources {
		if inFamily(p) {
			out = append(out, append(matchPrefix(expr.CmpOpEq, offset, p), exceptions...))
		}
	}
	return out
}

// matchPrefix compares the address at offset with a prefix. Unlike addrIn, it does not check the
// family, which a netdev table does not know.
func matchPrefix(op expr.CmpOp, offset uint32, p netip.Prefix) []expr.Any {
	n := uint32(p.Addr().BitLen() / 8)
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: atNetwork, Offset: offset, Len: n},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: n, Mask: net.CIDRMask(p.Bits(), int(8*n)),
			Xor: make([]byte, n),
		},
		&expr.Cmp{Op: op, Register: 1, Data: p.Masked().Addr().AsSlice()},
	}
}

// guardRules6 returns the rules for IPv6 frames from the correct MAC, other than ordinary traffic
// from the workload's addresses. routed matches the prefixes that the workload routes for.
func guardRules6(mac datapath.MAC, own []netip.Addr, routed [][]expr.Any) (rules []guardRule) {
	add := func(kind datapath.SpoofKind, match ...[]expr.Any) {
		rules = append(rules, guardRule{kind: kind, match: slices.Concat(match...)})
	}
	const accept datapath.SpoofKind = ""
	message := func(t byte) []expr.Any { return payloadIs(atTransport, 0, []byte{t}) }
	unspecified := netip.IPv6Unspecified()

	add(accept, protocolIsNot(unix.IPPROTO_ICMPV6), source6Is(mac.LinkLocal()))
	for _, s := range routed {
		add(accept, protocolIsNot(unix.IPPROTO_ICMPV6), s)
	}
	rules = append(rules, families[1].recordSpoofed(append(carries(typeIPv6), protocolIsNot(unix.IPPROTO_ICMPV6)...), atNetwork, 8))
	add(datapath.SpoofedIP, protocolIsNot(unix.IPPROTO_ICMPV6))

	add(datapath.SpoofedRA, message(routerAdvert))
	add(datapath.SpoofedRA, message(redirect))
	for _, ip := range own { // duplicate address detection, whose options receivers ignore
		add(accept, message(neighborSolicit), source6Is(unspecified), payloadIs(atTransport, 8, ip.AsSlice()))
	}

	for _, m := range []struct {
		first, last byte
		bare        uint16 // length without options
	}{{routerSolicit, routerSolicit, 8}, {neighborSolicit, neighborAdvert, 24}} {
		// Allow no option, or a single one with the workload's MAC, because nftables cannot look
		// past it. There must be no extension header, and the hop limit must be 255 (RFC 4861, RFC
		// 6980).
		length := func(n uint16) []byte { return bigEndian(n, []byte{unix.IPPROTO_ICMPV6, 255}) }
		withOption := m.bare + 8
		add(datapath.SpoofedND, icmpTypes(m.first, m.last), payloadIsNot(atNetwork, 4, length(m.bare)),
			payloadIsNot(atNetwork, 4, length(withOption)))
		add(datapath.SpoofedND, icmpTypes(m.first, m.last), payloadIs(atNetwork, 4, length(withOption)),
			payloadIsNot(atTransport, uint32(m.bare)+2, mac[:]))
	}

	for _, ip := range own {
		add(accept, message(neighborAdvert), source6Is(ip), payloadIs(atTransport, 8, ip.AsSlice()))
	}
	rules = append(rules, families[1].recordSpoofed(append(protocolIs(unix.IPPROTO_ICMPV6), message(neighborAdvert)...), atTransport, 8))
	add(datapath.SpoofedND, message(neighborAdvert))

	// MLD reports are sent before the first address is usable (RFC 3590).
	add(accept, message(listenerReport), source6Is(unspecified))
	for _, ip := range own {
		add(accept, protocolIs(unix.IPPROTO_ICMPV6), source6Is(ip))
	}
	for _, s := range routed {
		add(accept, message(neighborSolicit), s)
	}
	add(datapath.SpoofedND, icmpTypes(routerSolicit, neighborSolicit))
	for _, s := range routed {
		add(accept, s)
	}
	rules = append(rules, families[1].recordSpoofed(carries(typeIPv6), atNetwork, 8))
	add(datapath.SpoofedIP)
	return rules
}

// recordSpoofed returns a rule that records the address of a frame that is about to be dropped, for
// diagnostics. It is a separate rule because evaluation of a rule stops if its set is full. nft
// needs match to name the protocol, or it takes the address for a number.
func (f inetFamily) recordSpoofed(match []expr.Any, base expr.PayloadBase, offset uint32) guardRule {
	return guardRule{continues: true, match: append(match,
		&expr.Payload{DestRegister: 1, Base: base, Offset: offset, Len: f.addrLen},
		&expr.Dynset{SrcRegKey: 1, SetName: spoofedSet + f.suffix, Operation: uint32(unix.NFT_DYNSET_OP_ADD)},
	)}
}

func source6Is(ip netip.Addr) []expr.Any { return payloadIs(atNetwork, 8, ip.AsSlice()) }

// exprs returns the rule's expressions, including its counter and verdict.
func (r guardRule) exprs() []expr.Any {
	if r.continues {
		return r.match
	}
	if r.kind == "" {
		return append(r.match, &expr.Verdict{Kind: expr.VerdictAccept})
	}
	return append(r.match, &expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop})
}

// guardChains returns the chains of a source guard. Each rule's comment ends in the kind of frames that
// it counts, if any.
func guardChains(g datapath.SourceGuard, version string) []chain {
	sum := sha256.Sum256([]byte(version + g.Allows()))
	at := hook{kind: nftables.ChainTypeFilter, number: unix.NF_NETDEV_INGRESS, device: g.Link}

	checks := chain{name: guardChain, hook: at}
	if g.Egress {
		checks.hook.number = unix.NF_NETDEV_EGRESS
	}
	for i, r := range guardRules(g) {
		checks.rules = append(checks.rules, r.exprs())
		checks.comments = append(checks.comments, fmt.Sprintf("heddle lock %x.%d %s", sum[:8], i, r.kind))
	}
	if g.Shaper == "" && !g.Proves {
		return []chain{checks}
	}

	at.priority = acceptedPriority
	return []chain{checks, {
		name:     acceptedChain,
		hook:     at,
		rules:    [][]expr.Any{acceptedRule(g)},
		comments: []string{fmt.Sprintf("heddle lock %x.%s ", sum[:8], acceptedChain)},
	}}
}

// sampleGuards together have every rule that a source guard can have.
var sampleGuards = []datapath.SourceGuard{
	{
		MAC:     datapath.MAC{2, 3, 4, 5, 6, 7},
		IPs:     []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")},
		Sources: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24"), netip.MustParsePrefix("2001:db8:1::/48")},
		Except:  []netip.Prefix{netip.MustParsePrefix("198.51.100.0/28"), netip.MustParsePrefix("2001:db8:1::/64")},
		Host:    true, VM: true, Shaper: "shaper", ShaperIndex: 1,
	},
	{Egress: true, Proves: true},
}

// guardVersion identifies the way in which source guards are turned into rules. Encoding a thousand
// guards in order to compare them would take longer than reading them.
var guardVersion = sync.OnceValue(func() string {
	var all []*netlink.Message
	for _, g := range sampleGuards {
		messages, _ := guardMessages(g, "") // an error is reported when a guard is written
		all = append(all, messages...)
	}
	return digestOf(all)
})
