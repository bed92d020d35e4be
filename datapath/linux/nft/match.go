package nft

import (
	"encoding/binary"
	"net/netip"
	"strings"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

func verdict(k expr.VerdictKind) []expr.Any { return []expr.Any{&expr.Verdict{Kind: k}} }

func familyIs(p byte) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, &expr.Cmp{
			Op: expr.CmpOpEq, Register: 1, Data: []byte{p},
		},
	}
}

// compareLink compares the name of a packet's interface with a prefix. Use ExactName for an exact
// comparison.
func compareLink(key expr.MetaKey, name string, op expr.CmpOp) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Op: op, Register: 1, Data: []byte(name)},
	}
}

// linkIs matches packets whose interface name starts with prefix.
func linkIs(key expr.MetaKey, prefix string) []expr.Any {
	return compareLink(key, prefix, expr.CmpOpEq)
}

// ExactName pads an interface name with NULs, so that a prefix comparison matches only that name.
func ExactName(name string) string { return name + strings.Repeat("\x00", unix.IFNAMSIZ-len(name)) }

// sourceIn matches packets whose source address is in p.
func sourceIn(p netip.Prefix) []expr.Any {
	if p.Addr().Is6() {
		return addrIn(p, 8)
	}
	return addrIn(p, 12)
}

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

// ctBits masks a connection's state or status with bits, and compares the result with zero.
func ctBits(key expr.CtKey, bits uint32, op expr.CmpOp) []expr.Any {
	return []expr.Any{
		&expr.Ct{Key: key, Register: 1},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binary.NativeEndian.AppendUint32(
				nil, bits), Xor: make([]byte, 4),
		},
		&expr.Cmp{Op: op, Register: 1, Data: make([]byte, 4)},
	}
}
