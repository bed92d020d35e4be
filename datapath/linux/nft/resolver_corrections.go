package nft

import (
	"bytes"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// Correction changes the address records that another resolver returns for a name while heddle's
// sockets are closed (decision 114).
type Correction struct {
	// Name is in lower case. A wildcard fails the names below it that have no Correction of their own.
	Name string
	// Addrs maps the first address of a reply to the only one that the client gets, or to the zero Addr for
	// none. If all map to themselves, their replies stay whole.
	Addrs map[netip.Addr]netip.Addr
	// Exclusive turns a reply with any other address into SERVFAIL.
	Exclusive bool
}

// UpdateCorrections is like RedirectResolver if only the corrections have changed. It keeps the flows of
// the queries in flight.
func (t *Tables) UpdateCorrections(ns datapath.NS, r ResolverRedirect) error {
	c, err := t.openAt(ns)
	if err != nil {
		return err
	}
	defer c.Close()
	defer t.ownPorts.remember(c.id)

	if _, err := c.install(r.table()); err != nil {
		return fmt.Errorf("failed to update the DNS corrections in %s: %w", ns, err)
	}
	return nil
}

// The layout of a DNS message (RFC 1035, section 4.1).
const (
	dnsFlagsOffset     = 2
	dnsQuestionsOffset = 4
	dnsAnswersOffset   = 6 // of the numbers of answers, authority records and additional records
	dnsHeaderSize      = 12
	dnsTypeClassSize   = 4
	dnsTTLSize         = 4
	dnsLengthSize      = 2
	dnsPointerSize     = 2

	dnsTypeA, dnsTypeAAAA = 1, 28
	dnsClassIN            = 1
	dnsServerFailure      = 0x8182 // the flags of a recursive server's SERVFAIL
)

const (
	correctedTTL = 2 // seconds, as in heddle's own answers

	// maxPayloadOffset is the last offset that older kernels can address.
	maxPayloadOffset = 255
	// maxWildcardPrefix is how many bytes a wildcard's asterisk can stand for. Each costs a rule.
	maxWildcardPrefix = 80
)

// framing says where a packet's DNS message starts. Linux 5.10 cannot address a packet's data directly.
type framing struct {
	proto      byte
	headerSize uint32
	hasLength  bool // Podman's resolver sends a message's length in a separate segment
}

// framings are UDP, and TCP without and with timestamps, by increasing size.
var framings = []framing{
	{proto: unix.IPPROTO_UDP, headerSize: 8},
	{proto: unix.IPPROTO_TCP, headerSize: 20},
	{proto: unix.IPPROTO_TCP, headerSize: 20, hasLength: true},
	{proto: unix.IPPROTO_TCP, headerSize: 32},
	{proto: unix.IPPROTO_TCP, headerSize: 32, hasLength: true},
}

func (f framing) message() uint32 {
	if f.hasLength {
		return f.headerSize + dnsLengthSize
	}
	return f.headerSize
}

func (f framing) question() uint32 { return f.message() + dnsHeaderSize }

func (f framing) matches() []expr.Any {
	if f.proto == unix.IPPROTO_UDP {
		return protocolIs(f.proto)
	}

	// After a length, these bytes are a reply's flags, which are never 1.
	startsMessage := expr.CmpOpEq
	if f.hasLength {
		startsMessage = expr.CmpOpNeq
	}
	questions := comparePayload(atTransport, f.headerSize+dnsQuestionsOffset, startsMessage, []byte{0, 1})

	const dataOffset = 12 // its high bits count the header's words
	return slices.Concat(protocolIs(f.proto), compareBits(atTransport, dataOffset, 0xf0, expr.CmpOpEq, byte(f.headerSize/4<<4)), questions)
}

// keepAnswers makes a message end after its first n answers.
func (f framing) keepAnswers(n byte) []expr.Any {
	return setTransport(f.proto, f.message()+dnsAnswersOffset, []byte{0, n, 0, 0, 0, 0})
}

// endAt cuts a datagram short. A TCP segment has to keep its unused bytes.
func (f framing) endAt(offset uint32) []expr.Any {
	if f.proto == unix.IPPROTO_TCP {
		return nil
	}
	const udpLengthOffset = 4
	return setTransport(f.proto, udpLengthOffset, bigEndian(uint16(offset)))
}

// correctReplies applies corrections to the replies from port 53 of the servers that meet a condition.
func (t *table) correctReplies(all []Correction, servers []netip.Addr, condition []expr.Any) {
	if len(all) == 0 {
		return
	}

	var rules [][]expr.Any
	for _, server := range servers {
		for _, proto := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
			rules = append(rules, slices.Concat(
				sourceIn(netip.PrefixFrom(server, server.BitLen())), protocolIs(proto),
				payloadIs(atTransport, srcPortOffset, bigEndian(uint16(dnsPort))), condition, goTo("correct")))
		}
	}
	t.addCorrections("correct", all)
	t.chains = append(t.chains, filterChain("answers", nftables.ChainHookInput, *nftables.ChainPriorityFilter, rules...))
}

// addCorrections adds a chain that corrects DNS replies. In outline, for each framing:
//
//	chain NAME {
//		ANSWERS == 0 accept
//		QUESTION == db goto NAME-0-8
//		BYTES == .example.com goto NAME-fail  # at each offset
//	}
//	chain NAME-0-8 { FIRST-ADDRESS == STANDBY FIRST-ADDRESS set PRIMARY TTL set 2 ANSWERS set 1 accept }
//	chain NAME-fail { FLAGS set SERVFAIL ANSWERS set 0 accept }
func (t *table) addCorrections(name string, all []Correction) {
	fail := name + "-fail"
	var rules, wildcards, failures [][]expr.Any
	for _, f := range framings {
		rules = append(rules, acceptIf(f.matches(), payloadIs(atTransport, f.message()+dnsAnswersOffset, []byte{0, 0})))
		setFlags := setTransport(f.proto, f.message()+dnsFlagsOffset, bigEndian(uint16(dnsServerFailure)))
		failures = append(failures, acceptIf(f.matches(), setFlags, f.keepAnswers(0)))
	}
	t.addChain(fail, failures...)

	for i, c := range all {
		if domain, isWildcard := strings.CutPrefix(c.Name, "*."); isWildcard {
			wildcards = append(wildcards, wildcardRules(domain, fail)...)
			continue
		}
		for _, f := range framings {
			chain := fmt.Sprintf("%s-%d-%d", name, i, f.message())
			t.addChain(chain, c.rules(f, fail)...)
			rules = append(rules, slices.Concat(f.matches(), asksForAddress(f.question(), c.Name), goTo(chain)))
		}
	}
	t.addChain(name, append(rules, wildcards...)...)
}

// wildcardRules send the replies for names below a domain to a chain.
func wildcardRules(domain, chain string) (rules [][]expr.Any) {
	const shortestLabel = 2
	first := framings[0].question() + shortestLabel
	last := framings[len(framings)-1].question() + maxWildcardPrefix + 1
	for offset := first; offset <= last; offset++ {
		rules = append(rules, slices.Concat(asksForAddress(offset, domain), goTo(chain)))
	}
	return rules
}

// rules returns the rules for the replies that have c's name.
func (c Correction) rules(f framing, fail string) (rules [][]expr.Any) {
	nameSize := uint32(len(wireName(c.Name)))
	answer := f.question() + nameSize + dnsTypeClassSize
	addrs := slices.SortedFunc(maps.Keys(c.Addrs), netip.Addr.Compare)
	changesAny := slices.ContainsFunc(addrs, func(a netip.Addr) bool { return c.Addrs[a] != a })

	for _, ownerSize := range []uint32{dnsPointerSize, nameSize} { // the answer's name may be compressed
		ttl := answer + ownerSize + dnsTypeClassSize
		data := ttl + dnsTTLSize + dnsLengthSize
		for _, from := range addrs {
			if data > maxPayloadOffset {
				return append(rules, goTo(fail))
			}

			size := uint32(from.BitLen() / 8)
			isFirst := slices.Concat(protocolIs(f.proto),
				payloadIs(atTransport, data, from.AsSlice()), payloadIs(atTransport, data-dnsLengthSize, bigEndian(uint16(size))))
			switch to := c.Addrs[from]; {
			case !changesAny:
				rules = append(rules, acceptIf(isFirst))
			case to.IsValid():
				rules = append(rules, acceptIf(isFirst, setTransport(f.proto, data, to.AsSlice()),
					setTransport(f.proto, ttl, []byte{0, 0, 0, correctedTTL}), f.keepAnswers(1), f.endAt(data+size)))
			default:
				rules = append(rules, acceptIf(isFirst, f.keepAnswers(0), f.endAt(answer)))
			}
		}
	}

	if c.Exclusive {
		return append(rules, goTo(fail))
	}
	return append(rules, acceptIf())
}

// asksForAddress matches a name at an offset, in any letter case, with the type A or AAAA. It ignores
// what lies beyond maxPayloadOffset.
func asksForAddress(offset uint32, name string) (match []expr.Any) {
	for part := range slices.Chunk(wireName(name), unix.NFT_REG_SIZE) {
		match = append(match, equalsFold(offset, part)...)
		if offset += uint32(len(part)); offset > maxPayloadOffset {
			return match
		}
	}

	typeIn := func(op expr.CmpOp, first, last byte) []expr.Any {
		return []expr.Any{
			&expr.Payload{DestRegister: 1, Base: atTransport, Offset: offset, Len: dnsTypeClassSize},
			&expr.Range{Op: op, Register: 1, FromData: []byte{0, first, 0, dnsClassIN}, ToData: []byte{0, last, 0, dnsClassIN}},
		}
	}
	return slices.Concat(match, typeIn(expr.CmpOpEq, dnsTypeA, dnsTypeAAAA), typeIn(expr.CmpOpNeq, dnsTypeA+1, dnsTypeAAAA-1))
}

// equalsFold matches lower-case text at an offset from the transport header, in any letter case.
func equalsFold(offset uint32, text []byte) []expr.Any {
	const caseBit = 'a' - 'A'
	size := uint32(len(text))
	mask, upper := bytes.Repeat([]byte{0xff}, len(text)), slices.Clone(text)
	for i, b := range text {
		if 'a' <= b && b <= 'z' {
			mask[i] &^= caseBit
			upper[i] &^= caseBit
		}
	}
	if bytes.Equal(upper, text) {
		return payloadIs(atTransport, offset, text)
	}

	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: atTransport, Offset: offset, Len: size},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: size, Mask: mask, Xor: make([]byte, size)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: upper},
	}
}

// wireName returns a name as a DNS message has it.
func wireName(name string) (wire []byte) {
	for label := range strings.SplitSeq(name, ".") {
		wire = append(append(wire, byte(len(label))), label...)
	}
	return append(wire, 0)
}
