package nft

import (
	"net/netip"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

const (
	atLink      = expr.PayloadBaseLLHeader
	atNetwork   = expr.PayloadBaseNetworkHeader
	atTransport = expr.PayloadBaseTransportHeader
)

const firstRegister = 8 // the first 4-byte register; register 1 overlaps it and the next three

// end is one end of a packet.
type end int

const (
	sender end = iota
	receiver
	outputPort // the receiver of a multicast or broadcast frame
)

func payloadIs(base expr.PayloadBase, offset uint32, data []byte) []expr.Any {
	return comparePayload(base, offset, expr.CmpOpEq, data)
}

func payloadIsNot(base expr.PayloadBase, offset uint32, data []byte) []expr.Any {
	return comparePayload(base, offset, expr.CmpOpNeq, data)
}

func comparePayload(base expr.PayloadBase, offset uint32, op expr.CmpOp, data []byte) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: base, Offset: offset, Len: uint32(len(data))},
		&expr.Cmp{Op: op, Register: 1, Data: data},
	}
}

// compareBits masks the byte at offset, and compares the result with want.
func compareBits(base expr.PayloadBase, offset uint32, mask byte, op expr.CmpOp, want byte) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: base, Offset: offset, Len: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{mask}, Xor: []byte{0}},
		&expr.Cmp{Op: op, Register: 1, Data: []byte{want}},
	}
}

func mask16(mask uint16) *expr.Bitwise {
	return &expr.Bitwise{
		SourceRegister: 1, DestRegister: 1, Len: 2, Mask: bigEndian(mask), Xor: make([]byte, 2),
	}
}

// Links and frames.

// compareLink compares the name of a packet's interface with a prefix. Use ExactName for an exact
// comparison.
func compareLink(key expr.MetaKey, name string, op expr.CmpOp) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: key, Register: 1},
		&expr.Cmp{Op: op, Register: 1, Data: []byte(name)},
	}
}

// linkIs matches packets whose interface name starts with prefix.
func linkIs(key expr.MetaKey, prefix string) []expr.Any {
	return compareLink(key, prefix, expr.CmpOpEq)
}

// ExactName pads an interface name with NULs, so that a prefix comparison matches only that name.
func ExactName(name string) string { return name + strings.Repeat("\x00", unix.IFNAMSIZ-len(name)) }

func isEtherType(t uint16) []expr.Any { return payloadIs(atLink, 12, bigEndian(t)) }

// carries is like isEtherType, but asks the kernel instead of the frame.
func carries(etherType uint16) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1}, &expr.Cmp{Register: 1, Data: bigEndian(etherType)}}
}

func loadMAC(e end, register uint32) expr.Any {
	load := &expr.Payload{DestRegister: register, Base: atLink, Len: 6}
	if e == sender {
		load.Offset = 6
	}
	return load
}

// isGroup matches multicast and broadcast frames.
func isGroup() []expr.Any {
	const groupBit = 1 // of the first byte of the destination MAC
	return compareBits(atLink, 0, groupBit, expr.CmpOpEq, groupBit)
}

// IP addresses and fragments.

func familyIs(p byte) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{p}},
	}
}

// sourceIn matches packets whose source address is in p.
func sourceIn(p netip.Prefix) []expr.Any {
	if p.Addr().Is6() {
		return addrIn(p, 8)
	}
	return addrIn(p, 12)
}

func destinationIn(p netip.Prefix) []expr.Any { return addrIn(p, familyOf(p.Addr()).dstOffset) }

// addrIn matches packets whose address at offset in the IP header is in p.
func addrIn(p netip.Prefix, offset uint32) []expr.Any {
	family := byte(unix.NFPROTO_IPV4)
	if p.Addr().Is6() {
		family = unix.NFPROTO_IPV6
	}
	size := uint32(p.Addr().BitLen() / 8)
	address := &expr.Payload{
		DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: size,
	}
	return append(append(familyIs(family), address), inPrefix(p, expr.CmpOpEq)...)
}

// inPrefix compares the address in register 1 with p.
func inPrefix(p netip.Prefix, op expr.CmpOp) []expr.Any {
	size := uint32(p.Addr().BitLen() / 8)
	mask := make([]byte, size)
	for i := range p.Bits() {
		mask[i/8] |= 0x80 >> (i % 8)
	}
	return []expr.Any{
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: size, Mask: mask, Xor: make([]byte, size),
		},
		&expr.Cmp{Op: op, Register: 1, Data: p.Masked().Addr().AsSlice()},
	}
}

// toLocalAddress matches packets to a local address.
func toLocalAddress() []expr.Any {
	return []expr.Any{
		&expr.Fib{Register: 1, ResultADDRTYPE: true, FlagDADDR: true},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: nativeEndian(unix.RTN_LOCAL)},
	}
}

// notLocal matches packets that are not addressed to a local address.
func notLocal() []expr.Any {
	return []expr.Any{
		&expr.Fib{Register: 1, ResultADDRTYPE: true, FlagDADDR: true},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: nativeEndian(unix.RTN_LOCAL)},
	}
}

// firstFragment4 matches IPv4 packets with a fragment offset of 0.
func firstFragment4() []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: atNetwork, Offset: 6, Len: 2}, mask16(0x1fff),
		&expr.Cmp{Register: 1, Data: make([]byte, 2)},
	}
}

// firstFragment6 matches the first fragment of an IPv6 packet, and unfragmented6 matches a packet
// without a fragment header.
func firstFragment6() []expr.Any {
	return []expr.Any{
		&expr.Exthdr{DestRegister: 1, Type: unix.IPPROTO_FRAGMENT, Offset: 2, Len: 2}, mask16(0xfff8),
		&expr.Cmp{Register: 1, Data: make([]byte, 2)},
	}
}

func unfragmented6() []expr.Any {
	return []expr.Any{
		&expr.Exthdr{
			DestRegister: 1, Type: unix.IPPROTO_FRAGMENT, Len: 1, Flags: unix.NFT_EXTHDR_F_PRESENT,
		}, &expr.Cmp{Register: 1, Data: []byte{0}},
	}
}

// Transport protocols.

func protocolIs(proto byte) []expr.Any { return compareProtocol(expr.CmpOpEq, proto) }

func protocolIsNot(proto byte) []expr.Any { return compareProtocol(expr.CmpOpNeq, proto) }

func compareProtocol(op expr.CmpOp, proto byte) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: op, Register: 1, Data: []byte{proto}},
	}
}

var protoPortKey = nftables.MustConcatSetType(nftables.TypeInetProto, nftables.TypeInetService)

// loadProtoPort loads a packet's protocol and destination port in the layout of protoPortKey.
func loadProtoPort(register uint32) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: register}, loadDestPort(register + 1),
	}
}

func loadDestPort(register uint32) expr.Any {
	return &expr.Payload{DestRegister: register, Base: atTransport, Offset: 2, Len: 2}
}

func loadPort(e end, register uint32) expr.Any {
	if e == sender {
		return &expr.Payload{DestRegister: register, Base: atTransport, Len: 2}
	}
	return loadDestPort(register)
}

// portInRange matches if the port in register 1 is in a range. A count of 0 means one port.
func portInRange(first, count uint16) expr.Any {
	return &expr.Range{
		Op: expr.CmpOpEq, Register: 1, FromData: bigEndian(first), ToData: bigEndian(first + max(1, count) - 1),
	}
}

// udpPortIs matches UDP packets to a port. A non-first fragment may match by accident.
func udpPortIs(port uint16) []expr.Any {
	return append(payloadIs(atTransport, 2, bigEndian(port)), protocolIs(unix.IPPROTO_UDP)...)
}

// icmpTypes matches a range of ICMPv6 types.
func icmpTypes(first, last byte) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: atTransport, Len: 1},
		&expr.Range{Op: expr.CmpOpEq, Register: 1, FromData: []byte{first}, ToData: []byte{last}},
	}
}

// hasTCPFlags matches TCP segments that have all of the flags.
func hasTCPFlags(flags byte) []expr.Any {
	return append(protocolIs(unix.IPPROTO_TCP), compareBits(atTransport, tcpFlagsOffset, flags, expr.CmpOpEq, flags)...)
}

// Connections and sockets.

// ctBits masks a connection's state or status with bits, and compares the result with zero.
func ctBits(key expr.CtKey, bits uint32, op expr.CmpOp) []expr.Any {
	return []expr.Any{
		&expr.Ct{Key: key, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: nativeEndian(bits), Xor: make([]byte, 4)},
		&expr.Cmp{Op: op, Register: 1, Data: make([]byte, 4)},
	}
}

// isDNAT matches connections to a published port, and isNotDNAT matches all others.
var (
	isDNAT    = ctBits(expr.CtKeySTATUS, ctStatusDNAT, expr.CmpOpNeq)
	isNotDNAT = ctBits(expr.CtKeySTATUS, ctStatusDNAT, expr.CmpOpEq)
)

// untracked matches packets that belong to no tracked connection, and so are not translated.
func untracked() []expr.Any {
	return ctBits(expr.CtKeySTATE, expr.CtStateBitINVALID|expr.CtStateBitUNTRACKED, expr.CmpOpNeq)
}

// directionIs matches packets of one direction of their connection.
func directionIs(d byte) []expr.Any {
	return []expr.Any{
		&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{d}},
	}
}

// hasSocketOwner matches packets that a process in this namespace has sent.
func hasSocketOwner() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeySKUID, Register: 1},
		&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: make([]byte, 4)},
	}
}

// Sets and maps.

// inSet matches if register 1 is in a named set.
func inSet(name string) expr.Any { return &expr.Lookup{SourceRegister: 1, SetName: name} }

func notInSet(name string) expr.Any {
	return &expr.Lookup{SourceRegister: 1, SetName: name, Invert: true}
}

// fromMap replaces the key in register 1 with its value in a named map.
func fromMap(name string) expr.Any {
	return &expr.Lookup{SourceRegister: 1, DestRegister: 1, IsDestRegSet: true, SetName: name}
}

func hasPacketMark(mark uint32) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Cmp{Register: 1, Data: nativeEndian(mark)},
	}
}
