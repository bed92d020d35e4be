package nft

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Fallback selects the queries that reach the engine's resolver while heddle's sockets are closed.
type Fallback int

const (
	NoFallback Fallback = iota
	// FallbackSingleLabels passes UDP queries for names without a dot, such as those of containers.
	FallbackSingleLabels
	FallbackAll
	// FallbackAfterRefusal is for servers outside the namespace. It passes all queries once one has
	// found the UDP socket closed.
	FallbackAfterRefusal
)

// HasResolverFallback reports whether the kernel supports a Fallback, which needs the module
// nft_tproxy and payload writes.
var HasResolverFallback = sync.OnceValue(func() bool {
	sample := ResolverRedirect{From: netip.MustParseAddrPort("127.0.0.11:53"), UDP: 1, TCP: 1, Fallback: FallbackSingleLabels}
	refusal, err := try(sample.fallbackTable())
	return refusal == nil && err == nil
})

// fallbackTable returns rules that leave a query's addresses to the engine's DNAT, and hand the packet
// to heddle's socket if that exists. The kernel decides for each packet, so no conntrack entry ties a
// client to either resolver (decision 14).
//
//	chain queries { type filter hook prerouting priority filter
//		ip daddr 127.0.0.11 meta mark != 0x68646e73 ct direction original ct original proto-dst 53 goto deliver
//		ip daddr 127.0.0.11 meta mark != 0x68646e73 ct direction reply ct reply proto-dst 53 goto deliver
//	}
//	chain deliver { meta l4proto udp tproxy ip to 127.0.0.11:PORT accept; and the same for tcp }
//	chain drain { type filter hook output priority raw
//		ip saddr 127.0.0.11 udp sport PORT udp sport set 53
//		ip saddr 127.0.0.11 udp sport 53 notrack
//	}
func (r ResolverRedirect) fallbackTable() *table {
	t := newTable(redirectTable)

	deliver := [][]expr.Any{r.deliverTo(unix.IPPROTO_UDP, r.UDP)}
	if r.Fallback == FallbackAll {
		deliver = append(deliver, r.deliverTo(unix.IPPROTO_TCP, r.TCP))
	} else {
		// The other queries fail at once: TCP at heddle's closed port, and UDP in the chain refuse.
		deliver = append(deliver, acceptIf(protocolIsNot(unix.IPPROTO_UDP)))
		deliver = append(deliver, acceptSingleLabels()...)
		deliver = append(deliver, setPacketMark(refusedQueryMark))
		t.chains = append(t.chains, translateChain(r.translateTo(unix.IPPROTO_TCP, r.From.Addr(), r.TCP)), refuseChain())
	}
	t.addChain("deliver", deliver...)

	fromPort53 := slices.Concat(r.isReplyFrom(r.UDP), setPort(unix.IPPROTO_UDP, srcPortOffset, r.From.Port()))
	t.chains = append(t.chains,
		// A late answer of the engine's resolver can start a flow, whose queries then count as replies.
		filterChain("queries", nftables.ChainHookPrerouting, *nftables.ChainPriorityFilter,
			append(r.selectQueries(expr.CtDirOriginal), r.selectQueries(expr.CtDirReply)...)...),
		r.drainChain(fromPort53))

	isForWorkload := payloadIsNot(atNetwork, familyOf(r.From.Addr()).dstOffset, r.Forwarder.AsSlice())
	t.correctReplies(r.Corrections, []netip.Addr{r.From.Addr()}, slices.Concat(isForWorkload, lacksEngineMark()))
	return t
}

// refusalTable returns DNAT rules that the kernel suspends when a query finds no socket. The output hook
// cannot look for one, so that query is lost. The next daemon has other ports, and so an empty set.
func (r ResolverRedirect) refusalTable() *table {
	t := newTable(redirectTable)
	closed := fmt.Sprintf("closed-%d-%d", r.UDP, r.TCP)
	t.named[closed] = namedSet{key: nftables.TypeNFProto, flags: dynamic, timeout: 24 * time.Hour, size: 16}
	loadFamily := &expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}

	detect := func(addr netip.Addr, port uint16) [][]expr.Any {
		socket := ResolverRedirect{From: netip.AddrPortFrom(addr, port)}
		toSocket := slices.Concat(socket.isToResolver(), udpPortIs(port))
		return [][]expr.Any{
			slices.Concat(toSocket, socket.deliverTo(unix.IPPROTO_UDP, port)),
			slices.Concat(toSocket, []expr.Any{loadFamily, updateSet(closed)}),
		}
	}
	detection := detect(r.From.Addr(), r.UDP)
	if r.UDP6 != 0 {
		detection = append(detection, detect(netip.IPv6Loopback(), r.UDP6)...)
	}

	suspend := acceptIf([]expr.Any{loadFamily, inSet(closed)})
	t.chains = []chain{
		translateChain(slices.Insert(r.translations(), 0, suspend)...),
		filterChain("queries", nftables.ChainHookPrerouting, *nftables.ChainPriorityFilter, detection...),
	}
	if canSetZones() {
		t.chains = append(t.chains, r.freshFlowChains([]expr.Any{loadFamily, inSet(closed)})...)
	}
	t.chains = append(t.chains, r.ownQueryChains()...)
	t.correctReplies(r.Corrections, r.Others, []expr.Any{loadFamily, inSet(closed)})
	return t
}

// freshFlowChains tracks UDP queries and their replies in another zone while the redirect is suspended. An
// existing conntrack entry would keep leading a client's source port to the closed socket.
func (r ResolverRedirect) freshFlowChains(isSuspended []expr.Any) []chain {
	setZone := []expr.Any{
		&expr.Immediate{Register: 1, Data: binary.NativeEndian.AppendUint16(nil, dnsPort)},
		&expr.Ct{Key: expr.CtKeyZONE, Register: 1, SourceRegister: true},
	}

	queries := filterChain("fresh-queries", nftables.ChainHookOutput, *nftables.ChainPriorityRaw)
	replies := filterChain("fresh-replies", nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw)
	for _, addr := range r.Others {
		server := ResolverRedirect{From: netip.AddrPortFrom(addr, dnsPort)}
		queries.rules = append(queries.rules, slices.Concat(server.isToResolver(), udpPortIs(dnsPort), isSuspended, setZone))
		replies.rules = append(replies.rules, slices.Concat(server.isReplyFrom(dnsPort), isSuspended, setZone))
	}
	return []chain{queries, replies}
}

var canSetZones = sync.OnceValue(func() bool {
	sample := newTable(redirectTable)
	sample.chains = ResolverRedirect{Others: []netip.Addr{netip.IPv4Unspecified()}}.freshFlowChains(nil)
	refusal, err := try(sample)
	return refusal == nil && err == nil
})

const refusedQueryMark = EngineMark + 1

// refuseChain rejects the marked queries. On older kernels, rejecting a loopback packet in the
// prerouting hook leaks its route.
func refuseChain() chain {
	reject := &expr.Reject{Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_PORT_UNREACH}
	return filterChain("refuse", nftables.ChainHookInput, *nftables.ChainPriorityFilter,
		append(hasPacketMark(refusedQueryMark), reject))
}

// Offsets from the start of the transport header.
const (
	srcPortOffset       = 0
	dstPortOffset       = 2
	udpChecksumOffset   = 6
	tcpChecksumOffset   = 16
	questionCountOffset = 8 + 4
	questionNameOffset  = 8 + 12
)

// selectQueries sends the packets that were addressed to r.From before any NAT to the chain deliver.
func (r ResolverRedirect) selectQueries(direction byte) (rules [][]expr.Any) {
	for _, proto := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
		rules = append(rules, slices.Concat(
			r.isToResolver(), lacksEngineMark(), directionIs(direction), wasForPort(direction, proto, r.From.Port()), goTo("deliver")))
	}
	return rules
}

// wasForPort matches a connection's destination port in one direction. Without the protocol, nft 1.0.6
// would print a rule that it cannot load.
func wasForPort(direction, proto byte, port uint16) []expr.Any {
	return append(protocolIs(proto),
		&expr.Ct{Key: expr.CtKeyPROTODST, Register: 1, Direction: uint32(direction)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: bigEndian(port)})
}

// deliverTo accepts a packet for the transparent socket on a port. Without one, the rule does not match.
func (r ResolverRedirect) deliverTo(proto byte, port uint16) []expr.Any {
	return acceptIf(protocolIs(proto), []expr.Any{
		&expr.Immediate{Register: 1, Data: r.From.Addr().AsSlice()},
		&expr.Immediate{Register: 2, Data: bigEndian(port)},
		&expr.TProxy{Family: familyOf(r.From.Addr()).proto, RegAddr: 1, RegPort: 2},
	})
}

// acceptSingleLabels accepts the queries whose only name ends after its first label. nftables has no
// variable offsets, so each length needs a rule.
func acceptSingleLabels() (rules [][]expr.Any) {
	const maxLabel = 63
	for length := uint32(1); length <= maxLabel; length++ {
		rules = append(rules, acceptIf(
			payloadIs(atTransport, questionNameOffset, []byte{byte(length)}),
			payloadIs(atTransport, questionNameOffset+1+length, []byte{0}),
			payloadIs(atTransport, questionCountOffset, bigEndian(uint16(1)))))
	}
	return rules
}

// setPort rewrites the port at an offset of the UDP or TCP header.
func setPort(proto byte, offset uint32, port uint16) []expr.Any {
	return setTransport(proto, offset, bigEndian(port))
}

// setTransport overwrites the bytes at an offset from the UDP or TCP header.
func setTransport(proto byte, offset uint32, data []byte) []expr.Any {
	checksumOffset := uint32(udpChecksumOffset)
	if proto == unix.IPPROTO_TCP {
		checksumOffset = tcpChecksumOffset
	}
	return []expr.Any{
		&expr.Immediate{Register: 1, Data: data},
		&expr.Payload{
			OperationType: expr.PayloadWrite, SourceRegister: 1, Base: atTransport, Offset: offset, Len: uint32(len(data)),
			CsumType: expr.CsumTypeInet, CsumOffset: checksumOffset,
		},
	}
}
