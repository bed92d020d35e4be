package nft

import (
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// inetFamily holds the values that differ between IPv4 and IPv6.
type inetFamily struct {
	ports, backends, vips string // set names

	suffix             string // "4" or "6", a suffix for names
	proto              byte   // NFPROTO_*
	dstOffset, addrLen uint32 // offset and length of the destination address
	nextReg            uint32 // the first free register after an address in register 1
}

var families = [2]inetFamily{
	{
		ports: "ports4", backends: "backends4", vips: "vips4",
		suffix: "4", proto: unix.NFPROTO_IPV4, dstOffset: 16, addrLen: 4, nextReg: unix.NFT_REG32_01,
	},
	{
		ports: "ports6", backends: "backends6", vips: "vips6",
		suffix: "6", proto: unix.NFPROTO_IPV6, dstOffset: 24, addrLen: 16, nextReg: unix.NFT_REG32_04,
	},
}

func familyOf(a netip.Addr) inetFamily {
	if a.Is4() {
		return families[0]
	}
	return families[1]
}

func (f inetFamily) is4() bool { return f.proto == unix.NFPROTO_IPV4 }

// srcOffset returns the offset of the source address in the IP header.
func (f inetFamily) srcOffset() uint32 { return f.dstOffset - f.addrLen }

func (f inetFamily) icmp() byte {
	if f.is4() {
		return unix.IPPROTO_ICMP
	}
	return unix.IPPROTO_ICMPV6
}

// addrType returns the data type of the family's addresses.
func (f inetFamily) addrType() nftables.SetDatatype {
	if f.is4() {
		return nftables.TypeIPAddr
	}
	return nftables.TypeIP6Addr
}

func (f inetFamily) addrPortKey() nftables.SetDatatype {
	return nftables.MustConcatSetType(f.addrType(), nftables.TypeInetProto, nftables.TypeInetService)
}

// loadSourceAddr loads a packet's source address into register 1.
func (f inetFamily) loadSourceAddr() expr.Any {
	return &expr.Payload{DestRegister: 1, Base: atNetwork, Offset: f.srcOffset(), Len: f.addrLen}
}

func (f inetFamily) loadAddr(e end, register uint32) expr.Any {
	load := &expr.Payload{DestRegister: register, Base: atNetwork, Offset: f.dstOffset, Len: f.addrLen}
	if e == sender {
		load.Offset -= f.addrLen
	}
	return load
}

// loadAddrPort loads the destination address into register 1, followed by loadProtoPort.
func (f inetFamily) loadAddrPort() []expr.Any {
	address := &expr.Payload{DestRegister: 1, Base: atNetwork, Offset: f.dstOffset, Len: f.addrLen}
	return append([]expr.Any{address}, loadProtoPort(f.nextReg)...)
}

// setSource writes register 1 to the source address.
func (f inetFamily) setSource() *expr.Payload {
	const checksum = 10 // offset in the IPv4 header; IPv6 has no header checksum
	w := &expr.Payload{
		OperationType: expr.PayloadWrite, SourceRegister: 1, Base: atNetwork,
		Offset: f.srcOffset(), Len: f.addrLen,
	}
	if f.is4() {
		w.CsumType, w.CsumOffset = expr.CsumTypeInet, checksum
	}
	return w
}

// notIn matches if the address of one end is in none of the prefixes.
func (f inetFamily) notIn(e end, prefixes []netip.Prefix) (match []expr.Any) {
	for _, p := range prefixes {
		if p.Addr().Is4() == f.is4() {
			match = append(append(match, f.loadAddr(e, 1)), inPrefix(p, expr.CmpOpNeq)...)
		}
	}
	return match
}

// isEcho matches echo requests, or echo replies.
func (f inetFamily) isEcho(request bool) []expr.Any {
	types := map[bool]byte{true: 128, false: 129}
	if f.is4() {
		types = map[bool]byte{true: 8, false: 0}
	}
	return append(protocolNumberIs(f.icmp()), payloadIs(atTransport, 0, []byte{types[request]})...)
}
